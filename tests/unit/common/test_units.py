"""Every option that takes a duration or a size accepts the same spellings."""
from datetime import timedelta

import click
import pytest

from kudu_storage import Log, RetentionPolicy, Tablet, schema_of
from kudu_storage.cli import units
from kudu_storage.common.sizes import parse_bytes, size_text
from kudu_storage.common.times import duration_seconds
from kudu_storage.errors import InvalidArgument

SCHEMA = schema_of({"id": "int64 key", "seen": "unixtime_micros"})


@pytest.mark.parametrize("minute", ["60000ms", "60s", "1min", "1 min", "1.0min", timedelta(minutes=1)])
def test_every_option_takes_a_duration_in_any_unit(tmp_path, minute):
    assert RetentionPolicy(seconds_min=minute).seconds_min == duration_seconds(minute) == 60
    with Log.open(tmp_path / "log", create=True, archive=tmp_path / "archive", archive_timeout=minute,
                  durability=f"interval:{minute}" if isinstance(minute, str) else "os") as log:
        log.append(b"x").wait(minute)
    with Tablet.create(tmp_path / "tablet", SCHEMA, history_seconds=minute, ttl=("seen", minute)) as tablet:
        tablet.insert({"id": 1}, timeout=minute)
        tablet.set_history_seconds(minute, timeout=minute)
        session = tablet.new_session(timeout=minute, flush_interval=minute)
        session.set_timeout_ms(minute)
        assert (session._timeout, session._interval, tablet._backend._expiry.seconds) == (60, 60, 60)
    if isinstance(minute, str):
        kinds = [units.Seconds(1), units.Milliseconds(1), units.FractionalSeconds(0), units.Age()]
        assert [kind(minute) for kind in kinds] == [60, 60_000, 60, 60]


@pytest.mark.parametrize("text", ["1m", "60", "s", "-1s", "1e3s", "1 month", "", "9" * 400 + "s"])
def test_text_without_a_clear_unit_is_no_duration(text):
    assert duration_seconds(text) is None


def test_an_option_refuses_a_duration_that_it_would_have_to_round():
    with pytest.raises(click.BadParameter, match="whole number of seconds"):
        units.Seconds(0)("500ms")


@pytest.mark.parametrize(("text", "count"), [("1TiB", 1 << 40), ("1 tb", 10**12), ("1.5K", 1536), ("2PiB", 2 << 50)])
def test_sizes_have_all_prefixes(text, count):
    assert parse_bytes(text) == units.Bytes(0)(text) == count
    assert parse_bytes(size_text(count)) == pytest.approx(count, rel=0.01)


def test_a_read_only_log_refuses_an_invalid_option(tmp_path):
    Log.open(tmp_path, create=True).close()
    with pytest.raises(InvalidArgument, match="unknown durability"):
        Log.open(tmp_path, read_only=True, durability="nonsense")
