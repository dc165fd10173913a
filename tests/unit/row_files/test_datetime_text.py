"""Dates and times as text. Python's calendar is the measure."""
import datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kudu_storage.table.row_files.notation import Misfit, date_signs, moment


def when(text: str, order: str = "", century: int | None = None) -> tuple[str, float | None] | str:
    """ISO 8601 as the text shows it, and the zone's offset."""
    try:
        found = moment(text, order or None, century)
    except Misfit as misfit:
        return str(misfit)
    offset = found.utcoffset()
    return found.replace(tzinfo=None).isoformat(), None if offset is None else offset.total_seconds()


@pytest.mark.parametrize(("text", "order", "shown"), [
    ("2026-12-31", "", "2026-12-31T00:00:00"), ("2026/12/31", "", "2026-12-31T00:00:00"),
    ("2026-1-5", "", "2026-01-05T00:00:00"),
    ("2026. 1. 5.", "", "2026-01-05T00:00:00"), ("20261231", "", "2026-12-31T00:00:00"),
    ("31.12.2026", "dmy", "2026-12-31T00:00:00"),
    ("12/31/2026", "mdy", "2026-12-31T00:00:00"), ("1-2-2026", "dmy", "2026-02-01T00:00:00"),
    ("5/5/2026", "", "2026-05-05T00:00:00"),
    ("31-Jan-2026", "", "2026-01-31T00:00:00"), ("31 January 2026", "mdy", "2026-01-31T00:00:00"),
    ("Sept. 5, 2026", "", "2026-09-05T00:00:00"),
    ("2026-12-31 23:59", "", "2026-12-31T23:59:00"), ("2026-12-31T23:59:59.5", "", "2026-12-31T23:59:59.500000"),
    ("2026-12-31 23:59:59,123456000", "", "2026-12-31T23:59:59.123456"),
    ("12/31/2026, 9:05 PM", "mdy", "2026-12-31T21:05:00"),
    ("12/31/2026 12:00\u202fa.m.", "mdy", "2026-12-31T00:00:00"), ("20261231235959", "", "2026-12-31T23:59:59")])
def test_times_are_read_as_people_write_them(text: str, order: str, shown: str) -> None:
    assert when(text, order) == (shown, None)


@pytest.mark.parametrize(("zone", "seconds"), [
    ("Z", 0), (" UTC", 0), (" GMT", 0), ("+01:00", 3600), ("-0530", -19800), ("+05", 18000), (" +01:00", 3600)])
def test_time_zone_offsets_are_parsed(zone: str, seconds: int) -> None:
    assert when(f"2026-12-31T23:59:59{zone}") == ("2026-12-31T23:59:59", seconds)
    assert when(f"20261231T235959{zone}") == ("2026-12-31T23:59:59", seconds)


@pytest.mark.parametrize(("text", "why"), [
    ("", "other"), ("hello", "other"), ("46022", "other"), ("2026-12-31x", "other"), ("2026-12-31T", "other"),
    ("31.12.2026", "order"),
    ("31/12-2026", "other"), ("12:30", "other"), ("2026-02-29", "calendar"), ("2026-13-01", "calendar"),
    ("0000-01-01", "calendar"),
    ("2026-12-31T24:00:00", "calendar"), ("2026-12-31 13:00 PM", "calendar"), ("2026-12-31T23:59:59.1234567", "fine"),
    ("31 Dec 26", "short year"), ("2026-12-31T23:59:59+25:00", "other"), ("5 Foo 2026", "other")])
def test_invalid_or_ambiguous_times_are_not_parsed(text: str, why: str) -> None:
    assert when(text) == why


def test_two_digit_years_use_the_given_century() -> None:
    assert when("31.12.49", "dmy", 1950) == ("2049-12-31T00:00:00", None)
    assert when("50-12-31", "ymd", 1950) == ("1950-12-31T00:00:00", None)
    assert when("12/31/1949", "mdy", 1950) == ("1949-12-31T00:00:00", None)


@pytest.mark.parametrize(("text", "signs"), [
    ("31/12/2026", {"day first"}), ("12-31-2026", {"month first"}), ("01/02/2026", {"order unsure"}),
    ("01.02.2026", {"dots unsure"}), ("5/5/2026", set()), ("31/12/26", {"short year", "order unsure"}),
    ("31.12.26", {"short year", "day first"}), ("01.02.26", {"short year", "dots unsure"}),
    ("2026-01-02", set()), ("20260102", set()), ("1 Feb 2026", set()), ("x", set())])
def test_a_date_gives_evidence_of_its_field_order(text: str, signs: set[str]) -> None:
    assert date_signs(text) == signs


@given(st.datetimes(), st.sampled_from(["T", " "]))
def test_every_timestamp_round_trips(at: datetime.datetime, between: str) -> None:
    for text in (at.isoformat(between), at.isoformat(between, "microseconds")):
        assert moment(text) == at and moment(f"{text}Z") == at.replace(tzinfo=datetime.UTC)
    assert moment(f"{at.day}.{at.month}.{at.year:04}", "dmy") == datetime.datetime(at.year, at.month, at.day)
    assert moment(f"{at.month:02}/{at.day:02}/{at.year:04} {at.hour}:{at:%M:%S}", "mdy") == at.replace(microsecond=0)
