"""A replica never mixes the log of one group with that of another group whose members have the same names."""
import os
import shutil
from pathlib import Path

import pytest
from support.replicas.replica_group import Group
from support.waiting import in_loop, until

from consensus.raft import effects as fx
from consensus.raft.configuration import voters
from consensus.raft.core import Raft
from consensus.raft.inputs import Input, LogDurable, Start
from consensus.raft.messages import Kind, Run, UpdateRequest, VoteRequest
from consensus.raft.origin import Origin
from consensus.raft.refusals import UpdateError
from consensus.raft.state import Recovered
from kudu_storage.common.opid import MINIMUM_OPID, OpId

pytestmark = pytest.mark.simulated

OURS, THEIRS = 7, 70


def step(core: Raft, event: Input) -> list[fx.Effect]:
    effects = core.step(event, core.state.now_us + 60_000_000, 0.0, 1)
    core.check()
    return effects


def follower(committed_index: int, group_id: int = OURS) -> Raft:
    """With the operations 1.1 and 1.2 of leader b."""
    core = Raft("a", Recovered(voters("a", "b", "c"), origin=Origin(7, True, (), group_id)))
    step(core, Start())
    effects = step(core, UpdateRequest("b", 1, MINIMUM_OPID, committed_index, (Run(1, 1, 2, Kind.DATA),),
                                       group_id=group_id))
    step(core, LogDurable(next(effect.batch for effect in effects if isinstance(effect, fx.Append))))
    return core


def third_operation(term: int, group_id: int) -> UpdateRequest:
    return UpdateRequest("b", term, OpId(1, 2), 2, (Run(term, 3, 3, Kind.DATA),), group_id=group_id)


@pytest.mark.parametrize(("committed_index", "term"), [(2, 1), (2, 5), (0, 1)])
def test_operations_of_another_group_are_refused(committed_index: int, term: int) -> None:
    core = follower(committed_index)
    (reply,) = [effect for effect in step(core, third_operation(term, THEIRS)) if isinstance(effect, fx.Reply)]
    assert reply.message.error is UpdateError.DIVERGED
    assert (core.state.term, core.state.terms.last, core.state.leader_id) == (1, (1, 2), None)


def test_a_candidate_of_another_group_gets_no_vote() -> None:
    core = follower(2)
    for group_id, is_granted in ((THEIRS, False), (OURS, True)):
        effects = step(core, VoteRequest("c", 9, OpId(8, 100), group_id=group_id))
        assert [effect.message.granted for effect in effects if isinstance(effect, fx.Reply)] == [is_granted]


def test_a_founder_with_another_id_discards_its_uncommitted_log_for_a_later_leader() -> None:
    core = follower(0)
    step(core, third_operation(2, THEIRS))
    assert (core.state.origin.group_id, core.state.terms.last_index) == (THEIRS, 0)


@pytest.mark.parametrize(("own", "leaders"), [(0, OURS), (OURS, 0)])
def test_replicas_of_earlier_releases_have_no_id_and_stay_in_the_group(own: int, leaders: int) -> None:
    core = follower(2, own)
    step(core, third_operation(2, leaders))
    assert (core.state.origin.group_id, core.state.terms.last) == (OURS, (2, 3))


@pytest.mark.parametrize("needs_snapshot", [False, True])
@in_loop
async def test_an_old_directory_keeps_its_state_when_the_group_has_begun_anew(needs_snapshot: bool,
                                                                             tmp_path: Path) -> None:
    async with Group(tmp_path / "old") as old:
        await (await old.leader()).propose(b"old")
        await old.level()
    async with Group(tmp_path / "new", wire=True, segment_size="16KiB") as group:
        leader = await group.leader()
        name = next(name for name in "abc" if name != leader.name)
        await group.stop(name)
        for _ in range(3):
            for _ in range(5 if needs_snapshot else 1):
                await leader.propose(os.urandom(5000).hex().encode())
            if needs_snapshot:
                await leader.snapshot()
        shutil.rmtree(group.folder / name)
        shutil.copytree(old.folder / name, group.folder / name)
        await group.start(name)
        await until(lambda: any(peer.last_rejection == "DIVERGED" for replica in group.replicas.values()
                                for peer in replica.status().peers))
        assert group.values(name) == ["old"]
        await group.stop(name)
        shutil.rmtree(group.folder / name)
        await group.start(name)
        await group.level()
        assert group.values(name) == group.values(leader.name)
