"""The planner of range policies, and the master's rules for setting them."""
import itertools
import random
from datetime import UTC, datetime

import pytest
from support.servers.timed_tables import DAY_S, configs

from kudu_servers.local.tables import schema_of
from kudu_servers.master.rules.entries import forgotten_before, with_forgotten_before
from kudu_servers.master.rules.range_policies import set_policy, stored_policy
from kudu_servers.master.rules.refusals import MasterRefusal
from kudu_storage.client.admin.ranges.planner import Planner
from kudu_storage.client.admin.ranges.policy import UNITS, parse_policy
from kudu_storage.common.protos import pb
from kudu_storage.common.times import utc_text
from kudu_storage.schema.partition import PartitionSchema

ZONES = ("UTC", "Europe/Paris", "America/Havana", "Asia/Kathmandu", "Australia/Lord_Howe", "Pacific/Apia")


def at(text):
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp())


NOW = at("2024-02-29T12:00")


def key(time_s):
    return (time_s * 10**6 + 2**63).to_bytes(8, "big")


def between(*times):
    return list(itertools.pairwise(key(at(one)) for one in times))


def rules_of(kind="unixtime_micros"):
    return PartitionSchema(schema_of({"id": "int32 key", "at": f"{kind} key"}), (), (1,))


def planner_of(kind="unixtime_micros", cache_s=300, **policy):
    return Planner(parse_policy(configs(**policy)), rules_of(kind), cache_s)


def entry_with(table=None, ranges=(), now=NOW, kind="unixtime_micros", **policy):
    table = table or pb.SysTablesEntryPB(name=b"t", version=0, schema={}, num_replicas=1)
    set_policy(table, configs(**policy), rules_of(kind), ranges, now, 300)
    return table


@pytest.mark.parametrize(("unit", "zone", "bounds"), [
    ("day", "Europe/Paris", "2024-03-30T23 2024-03-31T22 2024-04-01T22"),
    ("day", "Europe/Paris", "2024-10-26T22 2024-10-27T23 2024-10-28T23"),
    ("hour", "Europe/Paris", "2024-10-27T00 2024-10-27T01 2024-10-27T02"),
    ("day", "America/Havana", "2024-03-09T05 2024-03-10T05 2024-03-11T04"),     # without a midnight
    ("day", "America/Havana", "2024-11-02T04 2024-11-03T04 2024-11-04T05"),     # with two
    ("day", "Pacific/Apia", "2011-12-29T10 2011-12-30T10 2011-12-31T10"),       # without the 30th
    ("hour", "Asia/Kathmandu", "2024-01-01T00:15 2024-01-01T01:15 2024-01-01T02:15"),
    ("week", "UTC", "2024-12-23 2024-12-30 2025-01-06"),
    ("month", "Europe/Paris", "2024-01-31T23 2024-02-29T23 2024-03-31T22"),
    ("year", "Asia/Tokyo", "2023-12-31T15 2024-12-31T15 2025-12-31T15")])
def test_ranges_follow_the_calendar(unit, zone, bounds):
    times = bounds.split()
    assert planner_of(unit=unit, time_zone=zone, ahead=1).missing([], [at(times[1]) - 1]) == between(*times)


def test_a_date_column_gets_the_dates_of_the_time_zone():
    planner = planner_of("date", unit="month", time_zone="Pacific/Auckland", ahead=1)
    assert [planner.rules.describe_range(*one) for one in planner.missing([], [NOW])] == [
        "2024-03-01 <= VALUES < 2024-04-01", "2024-04-01 <= VALUES < 2024-05-01"]


def test_ranges_exist_for_longer_than_clients_cache_their_absence():
    assert planner_of(unit="hour", ahead=1, cache_s=DAY_S).missing([], [NOW])[-1][1] > key(NOW + DAY_S)


def test_other_ranges_are_built_around_and_expire_only_in_full():
    planner, old = planner_of(unit="day", ahead=1, keep=1), between("2020-01-01", "2024-02-01", "2024-02-28T01")
    ranges = [(b"", old[0][0]), *old, *between("2024-02-29T06", "2024-03-01T06"), (key(at("2024-03-01T18")), b"")]
    assert planner.missing(ranges, [NOW]) == [*between("2024-02-29", "2024-02-29T06"),
                                              *between("2024-03-01T06", "2024-03-01T18")]
    assert planner.expired(ranges, [NOW + 999 * DAY_S, NOW]) == old[:1]


@pytest.mark.slow
def test_changed_policies_leave_no_gap_and_take_their_steps_when_announced():
    for seed in range(20):
        rng, now, ranges = random.Random(seed), at("2011-09-30"), []
        for _ in range(10):
            planner = planner_of(unit=rng.choice(UNITS[:1 + seed % 5]), time_zone=rng.choice(ZONES),
                                 ahead=rng.randint(1, 4), keep=rng.randint(1, 4))
            ranges = sorted({*ranges, *planner.missing(ranges, [now])} - {*planner.expired(ranges, [now])})
            assert all(one[0] < one[1] == other[0] for one, other in itertools.pairwise(ranges)), seed
            assert ranges[0][0] < key(now) < key(now + 300) < ranges[-1][1]
            for announce, plan in ((planner.next_drop, planner.expired), (planner.next_addition, planner.missing)):
                assert not plan(ranges, [now])
                if step := announce(ranges, now):
                    assert not plan(ranges, [step[0] - 1]) and plan(ranges, [step[0]])[0] == step[1], seed
            now = rng.randint(now, int(step[0])) if step else now


@pytest.mark.parametrize(("arguments", "text"), [
    ({"unit": "", "keep": 3}, "needs kudu_storage.ranges.unit"), ({"unit": "days"}, "month or year, not 'days'"),
    ({"ahead": 0}, "from 1 to 400"), ({"keep": 0}, "from 1 to"), ({"unit": "year", "keep": 3000}, "from 1 to 1000,"),
    ({"kept": 1}, "invalid extra configuration property"), ({"paused": "yes"}, "true or false"),
    *(({"time_zone": name}, "time zone database") for name in ("localtime", "Europe", "../UTC", "Mars/Base")),
    ({"kind": "int64"}, "has at INT64"), ({"kind": "date", "unit": "hour"}, "for each hour"),
    ({"ranges": [(b"", b"")]}, "without an upper bound"),
    ({"confirmed_time": "2024-02-29T13:00Z"}, "within 60 s"), ({"confirmed_time": "2024-02-29T12:00"}, "time zone"),
    ({"keep": 1, "ranges": between("2023-01-01", "2023-01-02")}, "do not lead up to the master's time")])
def test_a_bad_policy_is_refused(arguments, text):
    with pytest.raises(MasterRefusal, match=text):
        entry_with(**{"unit": "day", **arguments})


def test_any_text_is_accepted_or_refused():
    rng, accepted = random.Random(1), 0
    parts = ["", "1", "0", "-", "/", "\0", "٣", "UTC", "Etc", "year", "true", "9" * 5000, "0001-01-01T00", "+23:00"]
    for _ in range(500):
        name = rng.choice(["unit", "time_zone", "ahead", "keep", "paused", "confirmed_time"])
        try:
            entry_with(**{"unit": "day", name: "".join(rng.choices(parts, k=rng.randint(1, 3)))})
        except MasterRefusal:
            continue
        accepted += 1
    assert 0 < accepted < 250


@pytest.mark.parametrize(("before", "change"), [({"paused": "true"}, {}), ({}, {"paused": "true"}),
                                                ({"paused": "true"}, {"paused": ""})])
def test_a_pause_does_not_let_a_unit_change_without_keep(before, change):
    with pytest.raises(MasterRefusal, match="another unit"):
        entry_with(entry_with(unit="month", keep=12, **before), unit="day", **change)
    assert stored_policy(entry_with(entry_with(unit="month", keep=12, **before), unit="day", keep=9, **change)).configs


def test_a_policy_that_begins_paused_has_its_clock_checked_when_it_is_resumed():
    def resumed(ranges, **change):
        paused = entry_with(ranges=ranges, unit="day", keep=1, paused="true")
        return stored_policy(entry_with(paused, ranges, NOW + 30 * DAY_S, paused="false", **change)).configs

    old = between("2023-01-01", "2023-01-02")
    with pytest.raises(MasterRefusal, match=r"when the policy was set, 2024-02-29.* in the same request"):
        resumed(old)
    assert resumed(old, keep=1) == resumed(old + between("2024-02-28", "2024-03-01")) \
        == configs(unit="day", keep=1, paused="false")


def test_a_shorter_unit_does_not_shorten_retention_unasked():
    with pytest.raises(MasterRefusal, match="in the same request"):
        entry_with(entry_with(unit="month", keep=12), unit="day")
    table = entry_with(entry_with(unit="month", keep=12), unit="day", keep=365)
    assert stored_policy(table).configs == configs(unit="day", keep=365)


def test_only_a_confirmed_time_sets_a_retention_clock_again():
    table, later = with_forgotten_before(entry_with(unit="day"), 7), NOW + 99 * DAY_S
    assert stored_policy(entry_with(table, now=later, unit="day", keep=2)).retention_time == NOW
    assert stored_policy(entry_with(table, now=later, confirmed_time=utc_text(later))).retention_time == later
    assert stored_policy(table).configs == configs(unit="day", keep=2)
    assert not stored_policy(entry_with(table, unit="")).configs and forgotten_before(table) == 7
