"""Tables and lengths of time in reports."""
import pytest

from kudu_storage.common.report_text import table_lines
from kudu_storage.common.times import duration_text


def test_columns_are_as_wide_as_their_longest_cell() -> None:
    assert table_lines(("INDEX", "OWNER", "HELD"), [("7", "rowset 12", "2h46m"), ("120", "a", "2s")], right=(0, 2)) == [
        "INDEX  OWNER       HELD",
        "    7  rowset 12  2h46m",
        "  120  a             2s"]


@pytest.mark.parametrize(("seconds", "text"), [(0, "0s"), (-5, "0s"), (0.25, "0.25s"), (59, "59s"), (302, "5m2s"),
                                               (3600, "1h0m"), (273_600, "3d4h")])
def test_durations_have_two_units(seconds: float, text: str) -> None:
    assert duration_text(seconds) == text
