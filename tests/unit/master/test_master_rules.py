"""A master's decisions about replicas. What it makes of tables is held against a real master in tests/interop."""
import itertools
from collections import Counter
from random import Random
from typing import Any

import pytest
from support.servers.master_calls import ABOVE, COLUMNS, UP_TO, hashed, named, request, rows, step

from kudu_servers.master.rules import reports, tables
from kudu_servers.master.rules.entries import TabletEntry
from kudu_servers.master.rules.placement import Candidate, Placer
from kudu_servers.master.rules.replication import (
    Facts,
    Health,
    ReportedReplica,
    is_fully_replicated,
    leader_must_step_down,
    needs_another,
    staying,
    to_evict,
    with_duplicates,
)
from kudu_servers.master.rules.reports import Known
from kudu_servers.master.rules.schemas import Limits
from kudu_storage.client.admin.rebalancing.machines import Machines
from kudu_storage.common.protos import message_class
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.schema.schema import Schema

HEALTH = {"+": Health.HEALTHY, "?": Health.UNKNOWN, "-": Health.FAILED, "x": Health.FAILED_UNRECOVERABLE}


def group(text: str) -> list[ReportedReplica]:
    """A letter (small: a learner to be promoted), its health, and r for `replace`. A leads."""
    return [ReportedReplica(word[:1].encode(), HEALTH[word[1]], word[0].isupper(), word[0].islower(),
                            word.endswith("r"))
            for word in text.split()]


def decision(replicas: list[ReportedReplica], factor: int, facts: Facts) -> str:
    evicted = to_evict(replicas, b"A", factor, facts)
    return evicted.decode() if evicted else "add" if needs_another(replicas, factor, facts) else ""


@pytest.mark.parametrize(("text", "facts", "expected"), [
    ("A+ B+ C+", {}, ""), ("A+ B+ C?", {}, ""), ("A+ B+", {}, "add"), ("A+ B- C-", {}, ""),
    ("A+ B+ C-", {}, "add"), ("A+ B+ C- d?", {}, ""), ("A+ B+ C- D+", {}, "C"), ("A+ B+ C- d-", {}, "d"),
    ("A+ B+ C+ d+", {}, "d"), ("A+ B+ C? D+", {}, "C"), ("A+ B+ C-", {"has_spare": False}, "add"),
    ("A+ B+ Cx", {}, "add"), ("A+ B+ Cx", {"has_spare": False}, "C"), ("A+ B+ Cx d?", {"has_spare": False}, ""),
    ("A+ B+ C-", {"in_maintenance": [b"C"]}, ""), ("A+ B+ C-r", {"in_maintenance": [b"C"]}, "add"),
    ("A+ B+ C+r", {}, "add"), ("A+ B+ C+r d+", {}, ""), ("A+ B+ C+r D+", {}, "C"), ("A+ B+ C+r D?", {}, ""),
    ("A+r B+ C+ D+", {}, ""), ("A+ B+ C+r D+", {"dead": [b"D"]}, ""),
    ("A+ Bx Cx", {}, ""), ("A+ Bx", {}, ""), ("A+ Bx", {"failed": [b"B"]}, "B"),
])
def test_a_tablet_with_three_replicas_gets_the_expected_repair_decision(text: str, facts: dict[str, Any],
                                                                        expected: str) -> None:
    assert decision(group(text), 3, Facts(**facts)) == expected


@pytest.mark.parametrize(("text", "expected"), [
    ("A+r B+ C+ D+", True), ("A+r B+ C+ d+", False), ("A+r B+ C+ D?", False), ("A+ B+r C+ D+", False)])
def test_a_leader_that_is_being_replaced_steps_down_once_it_is_not_needed(text: str, expected: bool) -> None:
    assert leader_must_step_down(group(text), b"A", 3) == expected


@pytest.mark.parametrize("factor", [1, 3, 5])
def test_each_group_with_a_majority_is_repaired_without_early_eviction(factor: int) -> None:
    kinds = [group(word)[0] for word in ("B+", "B+r", "B-", "B-r", "Bx", "b+", "b-")]
    names = (b"%d" % number for number in itertools.count())
    for others in (others for size in range(6) for others in itertools.combinations_with_replacement(kinds, size)):
        replicas = [*group("A+"), *(one._replace(server=next(names)) for one in others)]
        healthy = sum(one.votes and one.health == Health.HEALTHY for one in replicas)
        if 2 * healthy <= sum(one.votes for one in replicas):
            continue
        for _ in range(25):
            verdict = decision(replicas, factor, Facts())
            if verdict == "add":
                replicas.append(ReportedReplica(next(names), votes=False, promote=True))
            elif verdict:
                replicas = [one for one in replicas if one.server != verdict.encode()]
            else:
                replicas = [one._replace(votes=one.votes or one.health == Health.HEALTHY) for one in replicas]
            assert sum(one.votes and one.health == Health.HEALTHY for one in replicas) >= min(healthy, factor), others
        assert is_fully_replicated(replicas, factor) and replicas[0].server == b"A", others


def on_machines(text: str, names: str) -> list[ReportedReplica]:
    replicas = group(text)
    return with_duplicates(replicas, b"A", Machines({one.server: name for one, name in zip(replicas, names,
                                                                                           strict=True)}))


@pytest.mark.parametrize(("text", "names", "expected"), [
    ("A+ B+ C+", "xyz", ""), ("A+ B+ C+", "xxy", "add"), ("A+ B+ C+ d+", "xxyz", ""), ("A+ B+ C+ D+", "xyzx", "D"),
    ("A+ B+ C- d?", "xyzz", ""), ("A+ B+ C+ d?", "xyzz", "d"), ("A+ B+ C? D+", "xyzz", "C"),
    ("A+ B? C+ D+", "xyzz", ""), ("A+ B+r C+ d+", "xyzy", ""), ("A+ B+r C+ d+", "xyzz", "add"),
    ("A+ B+r C+ D+", "xyzz", "D"), ("A+ B+r C+r D+", "xyzz", "C"), ("A+r B+r C+ D+", "xyzx", "add")])
def test_a_second_replica_on_a_machine_is_replaced_and_evicted_first(text: str, names: str, expected: str) -> None:
    assert decision(on_machines(text, names), 3, Facts()) == expected


@pytest.mark.parametrize(("names", "expected"), [("xyzx", True), ("xyzw", False), ("xyzz", False)])
def test_a_leader_steps_down_for_its_successor_on_its_machine_while_another_move_is_stuck(names: str,
                                                                                          expected: bool) -> None:
    assert leader_must_step_down(on_machines("A+r B+r C+ D+", names), b"A", 3) == expected


@pytest.mark.slow
def test_each_group_ends_with_one_replica_on_each_of_three_machines() -> None:
    kinds = [(group(word)[0], name) for word in ("B+", "B+r", "B-", "Bx", "b+", "b-") for name in "xyz"]
    uuids = (b"%d" % number for number in itertools.count())
    for others in (others for size in range(4) for others in itertools.combinations_with_replacement(kinds, size)):
        replicas = [*group("A+"), *(one._replace(server=next(uuids)) for one, _ in others)]
        names = dict(zip((one.server for one in replicas), ["x", *(name for _, name in others)], strict=True))
        if 2 * sum(one.votes and one.health == Health.HEALTHY for one in replicas) <= sum(o.votes for o in replicas):
            continue
        for _ in range(15):
            marked = with_duplicates(replicas, b"A", Machines(names))
            if is_fully_replicated(marked, 3):
                break
            verdict = decision(marked, 3, Facts())
            if verdict == "add":
                names[uuid := next(uuids)] = min(set("xyz") - {names[one] for one in staying(marked)})
                replicas.append(ReportedReplica(uuid, votes=False, promote=True))
            elif verdict:
                replicas = [one for one in replicas if one.server != verdict.encode()]
            else:
                replicas = [one._replace(votes=one.votes or one.health == Health.HEALTHY) for one in replicas]
        assert is_fully_replicated(replicas, 3) and sorted(names[one.server] for one in replicas) == [*"xyz"], others


# -- placement ---------------------------------------------------------------------------------------------------------
def test_ranges_tables_and_first_leaders_are_spread_evenly_whatever_servers_hold() -> None:
    placer = Placer([Candidate(b"%d" % number) for number in range(6)], {"all": {b"0": 500}}, Random(1))
    ranges = [[placer.place([number, "table", "all"], 3) for _ in range(4)] for number in range(15)]
    for tablets in ranges:
        assert set(Counter(itertools.chain(*tablets)).values()) == {2}
    tablets = [*itertools.chain(*ranges)]
    assert all(len(set(servers)) == 3 for servers in tablets) and len(set(map(frozenset, tablets))) > 10
    assert max(Counter(servers[0] for servers in tablets).values()) <= 11
    assert b"0" not in placer.place(["another table", "all"], 5)


@pytest.mark.parametrize(("racks", "count", "most"), [("aaaabc", 3, 1), ("aaaab", 3, 2), ("aaaabbc", 5, 2)])
def test_no_location_gets_more_of_a_tablet_than_it_must(racks: str, count: int, most: int) -> None:
    placer = Placer([Candidate(f"{rack}{at}".encode(), rack) for at, rack in enumerate(racks)], {}, Random(1))
    for _ in range(20):
        assert max(Counter(server[0] for server in placer.place(["all"], count)).values()) == most
    assert not placer.place(["all"], 1, locations="ac")[0].startswith(b"a")


def test_no_machine_gets_two_replicas_whatever_the_locations_and_loads() -> None:
    servers = {b"a1": "/1", b"a2": "/1", b"a3": "/1", b"b1": "/1", b"b2": "/1", b"c1": "/2", b"c2": "/2"}
    candidates = [Candidate(uuid, rack, uuid.startswith(b"b"), uuid[:1].decode()) for uuid, rack in servers.items()]
    placer = Placer(candidates, {}, Random(1))
    placed = [placer.place(["all"], 3) for _ in range(12)]
    assert all(sorted(uuid[:1] for uuid in uuids) == [b"a", b"b", b"c"] for uuids in placed)
    assert [sum(uuid in uuids for uuids in placed) for uuid in servers] == [4, 4, 4, 6, 6, 6, 6]
    assert placer.place(["all"], 5) == placer.place(["all"], 1, machines="abc") == []
    assert placer.place(["all"], 1, members=[b"b1"], machines="ac", locations=["/1", "/2"]) == [b"b2"]


def test_doubtful_and_shunned_servers_are_the_last_choice() -> None:
    placer = Placer([Candidate(b"a", is_doubtful=True), Candidate(b"b"), Candidate(b"c")], {0: {b"c": 9}}, Random(1))
    assert placer.place([0], 1, shunned=[b"b"]) == [b"c"]
    assert placer.place([0], 1, members=[b"b", b"c"]) == [b"a"]
    assert placer.place([0], 4) == []


# -- reports -----------------------------------------------------------------------------------------------------------
def report(term: int, leader: str, index: int, members: str, **fields: Any) -> Any:
    peers = [{"permanent_uuid": name.encode(), "member_type": "VOTER"} for name in members]
    return message_class("kudu.master.ReportedTabletPB")(state="RUNNING", **fields, consensus_state={
        "current_term": term, "leader_uuid": leader, "committed_config": {"opid_index": index, "peers": peers}})


def test_reports_in_any_order_end_at_the_newest_leader_and_configuration() -> None:
    history = [report(1, "a", -1, "abc"), report(1, "a", 4, "abcd"), report(2, "b", -1, "abc"),
               report(2, "", 7, "bcd"), report(9, "", 4, "abcd")]
    for order in itertools.permutations(history):
        entry = TabletEntry(state="CREATING", consensus_state=report(0, "", -1, "abc").consensus_state)
        for one in order:
            known = Known.of(entry.consensus_state)
            assert reports.is_credible(known, b"c", one.consensus_state)
            entry = reports.learned(entry, known, Known.of(one.consensus_state), one) or entry
        assert (entry.state, Known.of(entry.consensus_state)) == (entry.RUNNING, (2, b"b", 7, (b"b", b"c", b"d")))


def test_a_configuration_that_a_tool_has_rewritten_counts_once_it_has_a_leader() -> None:
    entry = TabletEntry(state="RUNNING", consensus_state=report(2, "a", 5, "abc").consensus_state)
    before, after = (reports.learned(entry, Known.of(entry.consensus_state), Known.of(one.consensus_state), one)
                     for one in (report(3, "", 5, "b"), report(3, "b", 5, "b")))
    assert before is None and Known.of(after.consensus_state) == (3, b"b", 5, (b"b",))


def rebuilt_from(state: str, *reported: tuple[bytes, object]) -> Known:
    """Of a tablet without members, as `kudu master unsafe_rebuild` stores them."""
    entry = TabletEntry(state=state, consensus_state={"current_term": 0, "committed_config": {"opid_index": -1}})
    for reporter, one in reported:
        known = Known.of(entry.consensus_state)
        if not reports.is_evicted(known, reporter, one) and reports.is_credible(known, reporter, one.consensus_state):
            entry = reports.learned(entry, known, Known.of(one.consensus_state), one) or entry
    return Known.of(entry.consensus_state)


def test_members_are_learned_before_there_is_a_leader() -> None:
    assert rebuilt_from("RUNNING", (b"a", report(3, "", -1, "abc"))).members == (b"a", b"b", b"c")


def test_the_newest_configuration_wins_whichever_replica_reports_first() -> None:
    stale, current = (b"a", report(1, "a", -1, "abc")), (b"d", report(4, "d", 9, "def"))
    for order in ((stale, current), (current, stale)):
        assert rebuilt_from("RUNNING", *order) == (4, b"d", 9, (b"d", b"e", b"f"))


def test_neither_an_outsider_nor_a_replica_of_an_unplaced_tablet_names_the_members() -> None:
    assert not rebuilt_from("RUNNING", (b"x", report(3, "a", 5, "abc"))).members
    assert not rebuilt_from("PREPARING", (b"a", report(3, "a", 5, "abc"))).members


def test_impossible_consensus_reports_are_rejected() -> None:
    known = Known.of(report(2, "a", 5, "abc").consensus_state)
    for one in (report(2, "b", 5, "abc"), report(3, "b", 6, "abb"), report(3, "", 6, "")):
        assert not reports.is_credible(known, b"b", one.consensus_state)


def test_only_a_replica_that_a_newer_configuration_leaves_out_is_tombstoned() -> None:
    known = Known.of(report(2, "a", 5, "abc").consensus_state)
    assert [reports.is_evicted(known, b"d", report(2, "a", index, "abcd")) for index in (4, 5, 6)] == [1, 0, 0]
    assert not reports.is_evicted(known, b"c", report(1, "a", -1, "ab"))
    assert not reports.is_evicted(known, b"d", report(2, "a", 4, "abcd", tablet_data_state="TABLET_DATA_TOMBSTONED"))


# -- tables ------------------------------------------------------------------------------------------------------------
def test_the_bounds_that_clients_get_fit_their_schema_during_an_alteration_and_after_it() -> None:
    own = {"range_bounds": rows((ABOVE, {"a": 1}), (UP_TO, {"a": 5})), "hash_schema": [hashed("b", 3)]}
    table = tables.create(request("CreateTable", name="t", schema={"columns": COLUMNS}, partition_schema={
        "hash_schema": [hashed("a", 2)], "range_schema": named("a"), "custom_hash_schema_ranges": [own]}),
        "me", Limits(), 3, 0).table
    # Rows lose their bitmap of NULLs with the last nullable column.
    altering = tables.alter(table, [(b"\x82", b"\x86")], request(
        "AlterTable", alter_schema_steps=[step("drop_column", name="v")]), Limits(), 3, 0).table
    for entry, column_count in ((table, 4), (altering, 4), (tables.applied(altering), 3)):
        schema, rules = tables.for_clients(entry)
        (found,) = PartitionSchema.from_pb(rules, Schema.from_pb(schema)).range_hash_schemas
        assert (len(schema.columns), found.lower, found.upper) == (column_count, b"\x82", b"\x86")
