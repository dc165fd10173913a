"""The README's picture shows the figures of bench/README.md. `python bench picture` draws it again."""
import importlib
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
PAGE = """### Reads

| | first | second |
| by key | 2.5 (1.25–4) | 0.8 (0.5 to 2) |
| by range | 3 |

### Writes

| by range | 7 (6–8) |
"""


@pytest.fixture
def picture(monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path, str(ROOT)])
    return importlib.import_module("bench.picture")


def test_the_picture_has_the_published_figures(picture):
    assert picture.PICTURE.read_text("utf-8") == picture.picture_of(picture.PAGE.read_text("utf-8"))


def test_a_ratio_is_read_from_its_column_and_a_time_is_inverted(picture):
    assert picture.ratio_of(picture.Bar("", "", ("Reads", "| by key |")), PAGE) == (2.5, 1.25, 4)
    assert picture.ratio_of(picture.Bar("", "", ("Reads", "| by key |", ") |"), is_time=True), PAGE) == (1.25, 0.5, 2)


@pytest.mark.parametrize("place", [("Reads", "| by range |"), ("Writes", "| by key |"), ("Scans", "| by key |")])
def test_a_missing_figure_is_not_taken_from_elsewhere(picture, place):
    with pytest.raises(LookupError, match="no figure"):
        picture.ratio_of(picture.Bar("", "", place), PAGE)
