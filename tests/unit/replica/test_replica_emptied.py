"""Replicas that start without their files: a group's first start, and members that lost them."""
import asyncio
import shutil
from pathlib import Path

import pytest
from support.replicas.replica_group import TIMING, Group
from support.waiting import until

from consensus import RaftReplica
from consensus.raft.origin import OLD_FILES, Origin
from consensus.replica.recovery import Found, first_config, open_replica, tablet_id_of
from consensus.transport.extras import put_origin
from consensus.transport.names import Names
from kudu_storage import Log
from kudu_storage._native.base import Disk
from kudu_storage.errors import InvalidArgument, ReplicaClosed, RequestDenied, Timeout
from kudu_storage.fs.consensus_metadata import read_consensus_metadata, write_consensus_metadata

pytestmark = pytest.mark.simulated


def admitted(replica: RaftReplica) -> bool:
    return replica._member.raft.state.origin.admitted


def knows_that_others_have_files(replica: RaftReplica) -> bool:
    probe = replica._member.raft.state.probe
    return probe is not None and bool(probe.settled)


def test_a_group_bootstraps_when_its_last_member_starts(tmp_path: Path) -> None:
    async def main() -> None:
        group = Group(tmp_path)
        a, c = await group.start("a"), await group.start("c")
        await until(lambda: a._member.raft.state.probe and "c" in a._member.raft.state.probe.incarnations)
        assert not admitted(a) and not admitted(c) and a.leader is None
        await group.start("b")
        leader = await group.leader()
        assert await leader.propose(b"one") == 1
        await group.level()
        for name in "abc":
            await group.stop(name)
        await group.start("a")
        await group.start("b")
        assert await (await group.leader()).propose(b"two") == 2, "the second start needs a majority, as ever"
        for name in "ab":
            await group.stop(name)
    asyncio.run(main())


@pytest.mark.parametrize("lost", ["", "wals"], ids=["all files", "the log only"])
def test_a_wiped_member_does_not_vote_and_is_readmitted(tmp_path: Path, lost: str) -> None:
    async def main() -> None:
        async with Group(tmp_path) as group:
            leader = await group.leader()
            await leader.propose(b"old")
            await group.level()
            late, emptied = (name for name in group.names if name != leader.name)
            await group.stop(late)
            await leader.propose(b"acknowledged")
            await group.level()
            await group.stop(leader.name)
            await group.stop(emptied)
            shutil.rmtree(tmp_path / emptied / lost)
            await group.start(late)
            new = await group.start(emptied)
            with pytest.raises(Timeout):
                await group.replicas[late].wait_for_leader(10 * TIMING.election_timeout_us / 1e6)
            assert not admitted(new)
            assert new.status().lacks_acknowledged if lost else knows_that_others_have_files(new)
            await group.start(leader.name)
            assert await (await group.leader()).propose(b"new") == 3
            await until(lambda: admitted(new))
            await until(lambda: len((group.replicas[late]._member.raft.state.configs.active).voters) == 3)
            await group.level()
            assert [group.values(name) for name in "abc"] == [["old", "acknowledged", "new"]] * 3
    asyncio.run(main())


def test_an_operator_can_bootstrap_a_group_without_one_member(tmp_path: Path) -> None:
    async def main() -> None:
        group = Group(tmp_path)
        a, b = await group.start("a"), await group.start("b")
        for wrong in ("a", ["d"]):
            with pytest.raises(InvalidArgument):
                await a.unsafe_first_start(wrong)
        await a.unsafe_first_start(["c"])
        assert await (await group.leader()).propose(b"one") == 1
        c = await group.start("c")
        await until(lambda: admitted(c))
        await group.level()
        with pytest.raises(RequestDenied):
            await b.unsafe_first_start(["c"])
        for name in "abc":
            await group.stop(name)
    asyncio.run(main())


def test_a_bootstrap_without_a_majority_is_refused_and_its_advice_works(tmp_path: Path) -> None:
    """Alone, one of two can elect no leader, and so could never take in the other one."""
    async def main() -> None:
        group = Group(tmp_path, "ab")
        a = await group.start("a")
        with pytest.raises(InvalidArgument, match="unsafe_change_config"):
            await a.unsafe_first_start(["b"])
        await a.unsafe_change_config(["a"])
        assert await (await group.leader()).propose(b"one") == 1
        b = await group.start("b")
        await a.change_config(add={"b": group.peers["b"]})
        await until(lambda: admitted(b) and b._member.raft.state.is_voter())
        await group.level()
        for name in "ab":
            await group.stop(name)
    asyncio.run(main())


def test_a_name_can_be_corrected_while_a_first_start_waits_for_it(tmp_path: Path) -> None:
    async def main() -> None:
        group = Group(tmp_path)
        for name in "ab":
            waits = await group.start(name, peers={"a": "h:1", "b": "h:2", "cc": "h:3"})
            await until(lambda waits=waits: waits._member.raft.state.probe)
            await group.stop(name)
        for name in "abc":
            await group.start(name)
        await (await group.leader()).propose(b"one")
        assert {replica.status().config.voters for replica in group.replicas.values()} == {("a", "b", "c")}
        for name in "abc":
            await group.stop(name)
    asyncio.run(main())


def test_new_members_begin_with_one_that_an_earlier_version_started(tmp_path: Path) -> None:
    """It was alone, so it is still in term 0."""
    async def main() -> None:
        group = Group(tmp_path)
        await group.start("c")
        await group.stop("c")
        path = str(tmp_path / "c" / "consensus-meta" / tablet_id_of("default"))
        message = read_consensus_metadata(path).message
        message.DiscardUnknownFields()
        write_consensus_metadata(path, message)
        for name in "abc":
            await group.start(name)
        assert await (await group.leader()).propose(b"one") == 1
        await group.level()
        for name in "abc":
            await group.stop(name)
    asyncio.run(main())


def test_waiting_for_the_bootstrap_ends_when_the_replica_closes(tmp_path: Path) -> None:
    async def main() -> None:
        group = Group(tmp_path)
        a = await group.start("a")
        waiting = asyncio.create_task(a.unsafe_first_start(["b"], timeout=None))
        await until(lambda: a._member.raft.state.probe and a._member.raft.state.probe.token)
        await group.stop("a")
        with pytest.raises(ReplicaClosed):
            await asyncio.wait_for(waiting, 30)
    asyncio.run(main())


def test_a_joined_member_that_is_wiped_does_not_vote_until_readmitted(tmp_path: Path) -> None:
    """`join` says that the group is there, not that this member may vote. The log has no beginning any more: it gets a
    snapshot."""
    async def main() -> None:
        async with Group(tmp_path, "ab", segment_size="16KiB", cache_size="16KiB") as group:
            options = {"join": True, "peers": {**group.peers, "c": "127.0.0.1:7002"}}
            await group.start("c", **options)  # type: ignore[arg-type]
            await (await group.leader()).change_config(add={"c": "127.0.0.1:7002"})
            for _ in range(3):
                leader = await group.leader()
                await leader.propose_many([b"%d" % i * 900 for i in range(20)])
                await leader.snapshot()
            await until(lambda: all(len(r._member.raft.state.configs.active.voters) == 3
                                    for r in group.replicas.values()))
            await group.level()
            leader = await group.leader()
            if leader.name == "c":
                await leader.transfer_leadership("a")
                await until(lambda: group.replicas["a"].is_leader)
            await group.stop("c")
            shutil.rmtree(tmp_path / "c")
            new = await group.start("c", **options)  # type: ignore[arg-type]
            assert not admitted(new)
            await until(lambda: admitted(new) and new._member.raft.state.is_voter())
            await group.level()
            assert group.values("c") == group.values("a")
    asyncio.run(main())


@pytest.mark.parametrize("origin", [OLD_FILES, Origin(5)], ids=["of an earlier version", "of a founder"])
def test_a_member_that_voted_before_the_first_operation_has_lost_nothing(tmp_path: Path, origin: Origin) -> None:
    """All members were killed between a group's first vote and its first operation. They must vote again at once."""
    names, tablet_id = Names("ab"), tablet_id_of("group")
    first = first_config("a", {"a": "h:1", "b": "h:2"}, False)

    def opened() -> Found:
        found = open_replica(str(tmp_path), "a", tablet_id, first, names, Disk(),
                             lambda path, begin: Log.open(path, create=True, begin=begin, tablet_id=tablet_id))
        found.log.close()
        return found

    metadata = opened().metadata
    put_origin(metadata._message, origin, names)
    metadata.adopt(1, first)
    assert opened().recovered.origin.admitted
    shutil.rmtree(tmp_path / "wals")
    assert not opened().recovered.origin.admitted
