"""Shortages are recognized through the causes of an error."""
import errno

import pytest

from kudu_storage.common.shortages import is_shortage


@pytest.mark.parametrize(("number", "expected"), [(errno.ENOSPC, True), (errno.ENOENT, False)])
def test_the_search_ends_at_an_error_that_is_its_own_cause(number, expected):
    outer, inner = RuntimeError(), OSError(number, "inner")
    outer.__cause__ = inner.__cause__ = inner
    assert is_shortage(outer) is expected
