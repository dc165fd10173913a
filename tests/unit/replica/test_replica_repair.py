"""A member with corrupt files helps no election that loses operations (R17), and its peers refill it."""
import asyncio
import os
import random
import shutil

import pytest
from support.replicas.disk_machines import OnSqlite
from support.replicas.operated_group import InMemory, Operated
from support.replicas.replica_group import TIMING, Group, Register
from support.replicas.replica_process import free_addresses
from support.waiting import in_loop, until
from support.wal.stored_faults import drop_manifests

import consensus
from consensus import DiskStateMachine
from kudu_storage.errors import CorruptionError, InvalidArgument, LogLocked, NoSpace, RequestDenied, Timeout
from kudu_storage.wal.tools.repair import repair

pytestmark = pytest.mark.simulated
VALUES = [random.Random(number).randbytes(1500).hex() for number in range(16)]
ELECTIONS_S = 10 * TIMING.election_timeout_us / 1e6


def flip(path, offset=None):
    with open(path, "r+b") as file:
        at = path.stat().st_size // 2 if offset is None else offset
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] ^ 1]), at)


def segments(root):
    return sorted(root.glob("wals/*/wal-*"))


FAULTS = {
    "a corrupt entry": lambda root: flip(segments(root)[1]),
    "no last segment": lambda root: segments(root)[-1].unlink(),
    "no first segment": lambda root: segments(root)[0].unlink(),
    "no first segment and no manifest": lambda root: (segments(root)[0].unlink(), drop_manifests(root)),
    "no log": lambda root: shutil.rmtree(root / "wals"),
    "a corrupt snapshot": lambda root: flip(min(root.glob("snapshots/*"))),
    "corrupt metadata": lambda root: flip(min(root.glob("consensus-meta/*"))),
    "no metadata": lambda root: min(root.glob("consensus-meta/*")).unlink(),
}


async def write(group, values):
    for value in values:
        await (await group.leader()).propose(value.encode())
        await group.level()


async def stopped_with_c_behind(directory, machine=lambda name: Register(), **options):
    group = Group(directory, segment_size="16KiB", **options)
    for name in "abc":
        await group.start(name, sm=machine(name))
    await write(group, VALUES[:1])
    await group.replicas["b"].snapshot()
    await group.stop("c")
    await write(group, VALUES[1:])
    await group.__aexit__()
    return group


async def elects_no_leader(group):
    with pytest.raises(Timeout):
        await group.replicas["c"].wait_for_leader(ELECTIONS_S)


async def is_refilled(group):
    await group.leader()
    await until(lambda: all(len(one.status().config.voters) == 3 and not one.status().lacks_acknowledged
                            for one in group.replicas.values()))
    await group.level()


@pytest.mark.parametrize("is_on_disk", [False, True], ids=["in memory", "on disk"])
@pytest.mark.parametrize("fault", FAULTS)
@in_loop
async def test_a_repaired_member_elects_no_lagging_one_and_is_refilled(tmp_path, fault, is_on_disk):
    on_disk = {name: OnSqlite(tmp_path / f"{name}.db") for name in "abc"}
    machine = on_disk.get if is_on_disk else lambda name: Register()
    group = await stopped_with_c_behind(tmp_path, machine, key=bytes(32) if is_on_disk else None)
    FAULTS[fault](tmp_path / "b")
    if fault == "a corrupt snapshot":       # A complete log could replace it.
        FAULTS["no first segment"](tmp_path / "b")
    kept_count = len(segments(tmp_path / "b"))
    await group.start("c", sm=machine("c"))
    await group.start("b", sm=machine("b"))
    await group.stop("b")
    b = await group.start("b", sm=machine("b"))
    await elects_no_leader(group)
    assert b.status().lacks_acknowledged and len(b.status().set_aside) == bool(kept_count)
    assert len(list(tmp_path.glob("b/set-aside/*/1/wals/*/wal-*"))) == kept_count
    await group.start("a", sm=machine("a"))
    await is_refilled(group)
    assert ([one.decode() for one in b.machine.payloads()] if is_on_disk else b.machine.values) == VALUES
    assert (await (await group.leader()).transfer_leadership("b")).leader == "b"
    await group.__aexit__()
    for one in on_disk.values():
        one.close()


@pytest.mark.parametrize("file", ["snapshots/*", "instance"])
@in_loop
async def test_a_complete_log_outlives_the_files_beside_it(tmp_path, file):
    group = await stopped_with_c_behind(tmp_path)
    flip(min((tmp_path / "b").glob(file)))
    await asyncio.gather(*map(group.start, "bc"))
    await is_refilled(group)
    assert group.values("c") == VALUES
    await group.__aexit__()


@pytest.mark.parametrize("fault", ["no log", "corrupt metadata"])
@in_loop
async def test_a_state_on_disk_is_repaired_before_its_first_snapshot(tmp_path, fault):
    async with Operated(tmp_path, kind=OnSqlite) as group:
        await write(group, VALUES[:2])
        await group.stop("b")
        FAULTS[fault](tmp_path / "b")
        b = await group.start("b")
        await is_refilled(group)
        assert [one.decode() for one in b.machine.payloads()] == VALUES[:2]


@pytest.mark.parametrize("repairs", [False, True])
@in_loop
async def test_a_leader_that_cannot_read_what_a_peer_lacks_repairs_itself_or_says_so(tmp_path, repairs):
    group = await stopped_with_c_behind(tmp_path, repair=repairs, cache_size="16KiB")
    await asyncio.gather(*map(group.start, "ab"))
    leader = await group.leader()
    await group.level()
    FAULTS["a corrupt entry"](tmp_path / leader.name)
    await group.start("c")
    await until(lambda: group.values("c") == VALUES if repairs
                else any("without repair=False" in failure.text for failure in leader.status().failures))
    await group.__aexit__()


@pytest.mark.parametrize("fault", [name for name in FAULTS if name != "no log"])
@in_loop
async def test_without_repairs_no_segment_is_touched_and_the_advice_is_safe(tmp_path, fault):
    group = await stopped_with_c_behind(tmp_path, repair=False)
    FAULTS[fault](tmp_path / "b")
    before = [path.read_bytes() for path in segments(tmp_path / "b")]
    with pytest.raises(CorruptionError, match="try: start this member without repair=False"):
        await group.start("b")
    assert [path.read_bytes() for path in segments(tmp_path / "b")] == before


@pytest.mark.parametrize("is_by_hand", [False, True])
@in_loop
async def test_a_log_that_an_operator_has_shortened_elects_no_lagging_member(tmp_path, is_by_hand):
    group = await stopped_with_c_behind(tmp_path, repair=False)
    flip(first := segments(tmp_path / "b")[0], 4500)
    if is_by_hand:
        with pytest.raises(CorruptionError):
            await group.start("b")
        drop_manifests(tmp_path / "b")
        for path in segments(tmp_path / "b"):
            path.unlink()
    else:
        repair(first.parent, tmp_path / "short")
        shutil.rmtree(first.parent)
        os.rename(tmp_path / "short", first.parent)
    await asyncio.gather(*map(group.start, "bc"))
    await elects_no_leader(group)
    await group.start("a")
    await is_refilled(group)
    assert group.values("b") == VALUES
    await group.__aexit__()


@pytest.mark.parametrize("corrupt", ["bc", "abc"])
@in_loop
async def test_one_intact_log_is_enough_and_can_be_made_of_corrupt_ones(tmp_path, corrupt):
    async with Group(tmp_path) as group:
        await write(group, VALUES[:4])
    for number, name in enumerate(corrupt):
        flip(segments(tmp_path / name)[0], 1500 + 3200 * number)
    async with group:
        if corrupt == "abc":
            await elects_no_leader(group)
            await group.stop("a")
            own, *others = sorted(tmp_path.glob("*/set-aside/*/1/wals/*"))
            shutil.rmtree(log := tmp_path / "a/wals" / own.name)
            assert repair(own, log, sources=others).complete
            await group.start("a")
        await is_refilled(group)
        assert [group.values(name) for name in "abc"] == [VALUES[:4]] * 3


@in_loop
async def test_a_state_that_is_ahead_of_its_lost_log_accepts_no_other_history(tmp_path):
    machines = {name: OnSqlite(tmp_path / f"{name}.db") for name in "abc"}
    group = await stopped_with_c_behind(tmp_path, machines.get)
    FAULTS["a corrupt entry"](tmp_path / "b")
    b, c = [await group.start(name, sm=machines[name]) for name in "bc"]
    with pytest.raises(RequestDenied, match="ahead of what is left"):
        await b.unsafe_change_config(["b"])
    with pytest.raises(Timeout, match="refilled"):
        await b.snapshot()
    await until(lambda: c.status().term >= b.status().term)
    await c.unsafe_change_config(["b", "c"])
    await until(lambda: any("diverged" in failure.text for failure in c.status().failures))
    await group.__aexit__()
    for one in machines.values():
        one.close()


@in_loop
async def test_no_file_of_a_running_member_or_of_the_only_voter_is_moved(tmp_path):
    async with Group(tmp_path, "a") as group:
        await write(group, VALUES[:1])
        await group.replicas["a"].snapshot()
        FAULTS["a corrupt snapshot"](tmp_path / "a")
        with pytest.raises(LogLocked):
            await Group(tmp_path).start("a")
    with pytest.raises(CorruptionError, match="restore a backup"):
        await group.start("a")
    assert not (tmp_path / "a/set-aside").exists()


@pytest.mark.parametrize("names", ["b", "abc"], ids=["founded alone", "left alone"])
@pytest.mark.parametrize(("fault", "has_snapshot"), [
    (fault, has_snapshot) for fault in FAULTS for has_snapshot in (False, True)
    if has_snapshot or fault != "a corrupt snapshot"])
@in_loop
async def test_the_only_voter_keeps_its_files_and_names_a_restore(tmp_path, names, fault, has_snapshot):
    async with Group(tmp_path, names, segment_size="16KiB") as group:
        await write(group, VALUES[:1])
        if has_snapshot:
            await group.replicas["b"].snapshot()
        await write(group, VALUES[1:])
        if names != "b":
            await (await group.leader()).transfer_leadership("b")
            for name in "ac":
                await group.replicas["b"].change_config(remove=[name])
    FAULTS[fault](tmp_path / "b")
    before = [path.read_bytes() for path in segments(tmp_path / "b")]
    for _ in range(2):
        with pytest.raises(CorruptionError, match="restore a backup"):
            await group.start("b")
    assert [path.read_bytes() for path in segments(tmp_path / "b")] == before
    assert not (tmp_path / "b/set-aside").exists()


@in_loop
async def test_the_oldest_and_the_newest_files_stay_aside(tmp_path):
    async with Group(tmp_path) as group:
        await write(group, VALUES[:2])
        for _ in range(4):
            await group.stop("b")
            flip(segments(tmp_path / "b")[0])
            b = await group.start("b")
            await is_refilled(group)
        await until(lambda: list(map(os.path.basename, b.status().set_aside)) == ["1", "4"])


@pytest.mark.parametrize("fault", ["a corrupt entry", "no first segment", "a corrupt snapshot", "corrupt metadata"])
@pytest.mark.parametrize("count", [9, 16], ids=["in the newest operations", "in older ones"])
@in_loop
async def test_what_the_scrub_finds_is_repaired(tmp_path, fault, count):
    async with Group(tmp_path, segment_size="16KiB") as group:
        await (await group.leader()).transfer_leadership("a")
        await write(group, VALUES[:count])
        await group.stop("b")
        b = await group.start("b", scrub=1)
        await group.level()
        await b.snapshot()
        FAULTS[fault](tmp_path / "b")
        await until(lambda: "the scrub has found" in min(tmp_path.glob("b/trail/*")).read_text())
        await until(lambda: b.state == "running" and not b.status().scrub["problems"])
        await is_refilled(group)
        await group.stop("b")
        await group.start("b")
        await group.level()
        assert group.values("b") == VALUES[:count]


@in_loop
async def test_a_state_in_memory_is_not_given_its_operations_twice(tmp_path):
    async with Group(tmp_path, segment_size="16KiB") as group:
        await (await group.leader()).transfer_leadership("a")
        await write(group, VALUES[:9])
        await group.stop("b")
        b = await group.start("b", scrub=1)
        await group.level()
        flip(segments(tmp_path / "b")[-1])
        FAULTS["corrupt metadata"](tmp_path / "b")
        assert "start this member again" in str(await until(lambda: b.failure)) and b.machine.values == VALUES[:9]


@in_loop
async def test_a_member_that_loses_the_snapshot_before_its_empty_log_elects_no_lagging_one(tmp_path):
    async with Group(tmp_path, segment_size="16KiB", cache_size="16KiB") as group:
        await write(group, VALUES[:1])
        await (await group.leader()).transfer_leadership("a")
        await group.stop("c")
        for _ in range(2):
            await write(group, VALUES)
            await group.replicas["a"].snapshot()
        await group.stop("b")
        flip(segments(tmp_path / "b")[0])
        await group.start("b")
        await group.level()
        await group.__aexit__()
        assert not segments(tmp_path / "b")
        min(tmp_path.glob("b/snapshots/*")).unlink()
        await asyncio.gather(*map(group.start, "bc"))
        await elects_no_leader(group)


@pytest.mark.parametrize("fault", ["a corrupt entry", "corrupt metadata"])
@pytest.mark.parametrize("has_snapshot", [False, True])
@in_loop
async def test_a_repaired_state_on_disk_is_not_continued_by_a_recovered_group(tmp_path, fault, has_snapshot):
    machines = {name: OnSqlite(tmp_path / f"{name}.db") for name in "abc"}
    group = await stopped_with_c_behind(tmp_path, machines.get)
    FAULTS[fault](tmp_path / "b")
    if not has_snapshot:
        min(tmp_path.glob("b/snapshots/*")).unlink()
    c = await group.start("c", sm=machines["c"])
    await c.unsafe_change_config(["c"])
    await (await group.leader()).snapshot()
    await c.propose_many([b"other"] * 30)
    b = await group.start("b", sm=machines["b"])
    await c.change_config(add={"b": group.peers["b"]})
    await until(lambda: b.failure or any("diverged" in failure.text for failure in c.status().failures))
    await group.__aexit__()
    assert b"other" not in machines["b"].payloads()


@in_loop
async def test_a_refilled_member_does_not_compare_its_first_state_again(tmp_path):
    class Upgraded(InMemory):
        def state_hash(self):
            return f"second format: {super().state_hash()}"

    async with Operated(tmp_path) as group:
        await write(group, VALUES[:2])
        await group.stop("b")
        flip(segments(tmp_path / "b")[0])
        assert await (await group.start("b", sm=Upgraded(None))).query() == 2


# -- a group that has grown from one member ----------------------------------------------------------------------------
async def grown_without_its_founder(directory, machine=lambda name: Register()):
    group = Group(directory, wire=True, segment_size="16KiB")
    a = await group.start("a", peers={"a": group.peers["a"]}, sm=machine("a"))
    await write(group, VALUES[:1])
    for name in "bc":
        await group.start(name, join=True, sm=machine(name))
        await a.change_config(add={name: group.peers[name]})
        await until(lambda name=name: name in a.status().config.voters)
    await group.level()
    await group.stop("a")
    shutil.rmtree(directory / "a")
    return group


@in_loop
async def test_an_emptied_founder_returns_to_its_group_and_no_client_uses_it_before(tmp_path):
    group = await grown_without_its_founder(tmp_path)
    await group.start("a", peers={"a": group.peers["a"]})
    async with consensus.connect(group.peers) as client:
        assert await client.apropose(b"second") == 2
    await is_refilled(group)
    assert group.values("a") == [VALUES[0], "second"]
    await group.__aexit__()


@in_loop
async def test_a_new_client_warns_of_a_lone_founder_whose_peers_are_silent(tmp_path, caplog):
    group = Group(tmp_path, wire=True)
    await group.start("a", peers={"a": group.peers["a"]})
    async with consensus.connect(group.peers) as client, consensus.connect(group.peers) as operator:
        await client.apropose(b"first")
        await operator.astatus()
    await group.__aexit__()
    assert caplog.text.count("a has founded the group 'default' alone") == 2


@in_loop
async def test_the_config_of_an_old_snapshot_makes_no_member_the_sole_voter(tmp_path):
    machines = {name: OnSqlite(tmp_path / f"{name}.db") for name in ("a", "b", "c", "emptied")}
    group = await grown_without_its_founder(tmp_path, machines.get)
    await group.start("a", sm=machines["emptied"])
    await is_refilled(group)
    await group.__aexit__()
    assert machines["emptied"].load_count == 1 and "votes for itself" not in min(tmp_path.glob("a/trail/*")).read_text()
    for one in machines.values():
        one.close()


@in_loop
async def test_an_emptied_founder_with_operations_of_its_own_stops(tmp_path):
    group = await grown_without_its_founder(tmp_path)
    async with consensus.connect(group.peers) as client:
        await client.apropose(b"second")
        await group.__aexit__()
        a = await group.start("a", peers={"a": group.peers["a"]})
        with pytest.raises(Timeout) as refused:
            await client.apropose(b"third")
        assert not refused.value.maybe_applied
    await a.propose(b"local")
    await asyncio.gather(*map(group.start, "bc"))
    assert isinstance(await until(lambda: a.failure), InvalidArgument) and a.machine.values == ["local"]
    await group.__aexit__()


@pytest.mark.parametrize("leader", "bc")        # The snapshot tells only the name of b.
@in_loop
async def test_the_database_of_a_founder_that_yields_is_set_aside(tmp_path, leader):
    group = await grown_without_its_founder(tmp_path, lambda name: OnSqlite(tmp_path / f"{name}.db"))
    await (await group.leader()).transfer_leadership(leader)
    (own := OnSqlite(tmp_path / "own.db")).db.execute("insert into ops values (null, 0, 'the only copy')")
    await group.start("a", peers={"a": group.peers["a"]}, sm=own)
    await is_refilled(group)
    await group.__aexit__()
    assert b"the only copy" in min(tmp_path.glob("a/set-aside/*/1/snapshots/*/db")).read_bytes()


async def founded_on_a_database(directory, kind=OnSqlite):
    group, machine = Operated(directory, kind=kind), kind(directory / "a.db")
    machine.db.execute("insert into ops values (null, 0, ?)", [b"from before"])
    await group.start("a", peers={"a": group.peers["a"]}, sm=machine)
    await write(group, ["x"])
    return group


@pytest.mark.parametrize("name", "ab", ids=["the founder's is corrupt", "a later member's is missing"])
@in_loop
async def test_a_log_does_not_replace_the_snapshot_of_a_database_that_predates_it(tmp_path, name):
    group = await founded_on_a_database(tmp_path)
    for other in "bc":
        await group.start(other, join=True)
        await group.replicas["a"].change_config(add={other: group.peers[other]})
        await until(lambda: len(group.replicas["a"].status().config.voters) == len(group.replicas))
    await group.level()
    await group.stop(name)
    if name == "a":
        flip(min(tmp_path.glob("a/snapshots/*/db")))
    else:
        shutil.rmtree(tmp_path / "b" / "snapshots")
    repaired = await group.start(name, sm=OnSqlite(tmp_path / "empty.db"))
    await is_refilled(group)
    await group.__aexit__()
    assert repaired.machine.payloads() == [b"from before", b"x"]


@in_loop
async def test_an_interrupted_repair_does_not_leave_the_log_in_place_of_a_lost_snapshot(tmp_path, monkeypatch):
    def fail(*_):
        raise NoSpace("the disk is full")

    group = await founded_on_a_database(tmp_path)
    for other in "bc":
        await group.start(other, join=True)
        await group.replicas["a"].change_config(add={other: group.peers[other]})
        await until(lambda: len(group.replicas["a"].status().config.voters) == len(group.replicas))
    await group.level()
    await group.stop("a")
    shutil.rmtree(tmp_path / "a" / "snapshots")
    with monkeypatch.context() as patch, pytest.raises(NoSpace):
        patch.setattr("consensus.replica.repair.set_aside", fail)
        await group.make("a", sm=OnSqlite(tmp_path / "empty.db")).start()
    await (replica := await group.start("a", sm=OnSqlite(tmp_path / "empty.db"))).ready()
    await group.__aexit__()
    assert replica.machine.payloads() == [b"from before", b"x"]


@in_loop
async def test_a_first_start_on_an_empty_database_does_not_destroy_the_real_one(tmp_path):
    async with Operated(tmp_path, "a", kind=OnSqlite) as group:
        await write(group, ["x"])
        await asyncio.sleep(ELECTIONS_S)
        await group.stop("a")
        (real := OnSqlite(tmp_path / "real.db")).db.execute("insert into ops values (null, 0, ?)", [b"from before"])
        await (await group.start("a", sm=real)).ready()
        assert real.payloads() == [b"from before", b"x"]


@in_loop
async def test_a_replay_on_another_first_state_is_warned_of_if_there_are_no_snapshots(tmp_path, caplog):
    class Hashed(OnSqlite):
        pin_view, save, load = DiskStateMachine.pin_view, DiskStateMachine.save, DiskStateMachine.load

        def state_hash(self):
            return len(self.payloads())

    group = await founded_on_a_database(tmp_path, Hashed)
    await group.replicas["a"].query()
    await group.stop("a")
    assert "another hash" not in caplog.text
    await (await group.start("a", sm=Hashed(tmp_path / "empty.db"))).ready()
    await group.__aexit__()
    assert "another hash" in caplog.text


@in_loop
async def test_the_copy_that_a_crashed_load_has_left_is_removed_before_the_next_one(tmp_path):
    class Checking(OnSqlite):
        def load(self, directory):
            assert not left.exists()
            super().load(directory)

    async with Operated(tmp_path, "a", OnSqlite, key=bytes(32)) as group:
        await write(group, ["x"])
        await group.replicas["a"].snapshot()
        await group.stop("a")
        (left := min(tmp_path.glob("a/snapshots/*")).with_suffix("." + "0" * 16)).mkdir()
        assert (await group.start("a", sm=Checking(tmp_path / "empty.db"))).machine.load_count == 1


@pytest.mark.parametrize("name", "ab", ids=["the founder, with its entire log", "a later member, with a corrupt log"])
@in_loop
async def test_a_member_without_its_state_remembers_that_it_had_a_snapshot(tmp_path, name):
    group = await founded_on_a_database(tmp_path)
    for other in "bc":
        await group.start(other, join=True)
        await group.replicas["a"].change_config(add={other: group.peers[other]})
        await until(lambda: len(group.replicas["a"].status().config.voters) == len(group.replicas))
    await write(group, VALUES)
    await group.stop(name)
    shutil.rmtree(tmp_path / name / "snapshots")
    if name == "b":
        flip(segments(tmp_path / "b")[0], 5000)
    with pytest.raises(CorruptionError, match="without repair=False"):
        await group.make(name, sm=OnSqlite(tmp_path / "empty.db"), repair=False).start()
    repaired = await group.start(name, sm=OnSqlite(tmp_path / "empty.db"))
    await is_refilled(group)
    await group.__aexit__()
    assert repaired.machine.payloads()[:2] == [b"from before", b"x"]


@in_loop
async def test_a_new_member_need_not_repeat_an_error_whose_cause_has_passed(tmp_path):
    class OverQuota(OnSqlite):
        def apply(self, op):
            raise ValueError("over the quota")

    async with Operated(tmp_path, "a", OverQuota) as group:
        leader = await group.leader()
        await group.level()
        await leader.snapshot()
        with pytest.raises(ValueError, match="quota"):
            await leader.propose(b"x")
        group.peers |= free_addresses("b")
        new = await group.start("b", join=True, sm=OnSqlite(tmp_path / "b.db"))
        await leader.change_config(add={"b": group.peers["b"]})
        await until(lambda: new.failure or "b" in leader.status().config.voters)
        assert new.failure is None and not new.machine.payloads()
