"""Dates and times as text. Python's calendar is the measure."""
from __future__ import annotations

import datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kudu_storage._native.row_files import date_signs, moment

EPOCH = datetime.datetime(1970, 1, 1)
DAY = datetime.timedelta(days=1)
SECOND = datetime.timedelta(seconds=1)


def when(text: str, order: str = "", century: int = 0) -> tuple[str, int | None] | str:
    """ISO 8601 as the text shows it, and the zone's offset."""
    found = moment(text.encode(), order, century)
    if isinstance(found, str):
        return found
    days, micros, offset = found
    return (EPOCH + days * DAY + datetime.timedelta(microseconds=micros)).isoformat(), offset


@pytest.mark.parametrize(("text", "order", "shown"), [
    ("2026-12-31", "", "2026-12-31T00:00:00"), ("2026/12/31", "", "2026-12-31T00:00:00"),
    ("2026-1-5", "", "2026-01-05T00:00:00"),
    ("2026. 1. 5.", "", "2026-01-05T00:00:00"), ("20261231", "", "2026-12-31T00:00:00"),
    ("31.12.2026", "dmy", "2026-12-31T00:00:00"),
    ("12/31/2026", "mdy", "2026-12-31T00:00:00"), ("1-2-2026", "dmy", "2026-02-01T00:00:00"),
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
    ("", "none"), ("hello", "none"), ("46022", "none"), ("2026-12-31x", "none"), ("2026-12-31T", "none"),
    ("31.12.2026", "undecided"),
    ("31/12-2026", "none"), ("12:30", "none"), ("2026-02-29", "calendar"), ("2026-13-01", "calendar"),
    ("0000-01-01", "calendar"),
    ("2026-12-31T24:00:00", "calendar"), ("2026-12-31 13:00 PM", "calendar"), ("2026-12-31T23:59:59.1234567", "fine"),
    ("31 Dec 26", "short year"), ("2026-12-31T23:59:59+25:00", "none"), ("5 Foo 2026", "none")])
def test_invalid_or_ambiguous_times_are_not_parsed(text: str, why: str) -> None:
    assert when(text) == why


def test_two_digit_years_use_the_given_century() -> None:
    assert when("31.12.49", "dmy", 1950) == ("2049-12-31T00:00:00", None)
    assert when("50-12-31", "ymd", 1950) == ("1950-12-31T00:00:00", None)
    assert when("12/31/1949", "mdy", 1950) == ("1949-12-31T00:00:00", None)


@pytest.mark.parametrize(("text", "sign"), [
    ("31/12/2026", 16), ("12-31-2026", 32), ("01/02/2026", 64), ("01.02.2026", 128), ("5/5/2026", 0),
    ("31/12/26", 256 + 64), ("31.12.26", 256 + 16), ("01.02.26", 256 + 128),
    ("2026-01-02", 0), ("20260102", 0), ("1 Feb 2026", 0), ("x", 0)])
def test_a_date_gives_evidence_of_its_field_order(text: str, sign: int) -> None:
    assert date_signs(text.encode()) == sign


@given(st.datetimes(), st.sampled_from(["T", " "]))
def test_every_timestamp_round_trips(at: datetime.datetime, between: str) -> None:
    days, rest = divmod(at - EPOCH, DAY)
    micros = rest // datetime.timedelta(microseconds=1)
    for text in (at.isoformat(between), at.isoformat(between, "microseconds")):
        assert moment(text.encode()) == (days, micros, None) and moment(f"{text}Z".encode()) == (days, micros, 0)
    assert moment(f"{at.day}.{at.month}.{at.year:04}".encode(), "dmy") == (days, 0, None)
    text = f"{at.month:02}/{at.day:02}/{at.year:04} {at.hour}:{at:%M:%S}"
    assert moment(text.encode(), "mdy") == (days, micros // 10**6 * 10**6, None)
