"""A quiescing server transfers its leaderships a few at a time."""
import asyncio
from types import SimpleNamespace

from support.waiting import in_loop, until

from kudu_servers.tablet_manager import quiescing
from kudu_servers.tablet_manager.quiescing import TRANSFERS_MAX, quiesce_replicas


def replica(is_leader, voter_count=3):
    state = SimpleNamespace(configs=SimpleNamespace(active=SimpleNamespace(voters=range(voter_count))))
    fed = []
    member = SimpleNamespace(driver=SimpleNamespace(feed=fed.append), raft=SimpleNamespace(state=state))
    return SimpleNamespace(is_leader=is_leader, member=member, fed=fed)


def quiescing_count(tablets):
    return sum(len(tablet.fed) for tablet in tablets)


@in_loop
async def test_the_next_leader_begins_when_one_has_stepped_down(monkeypatch):
    monkeypatch.setattr(quiescing, "_PATIENCE_S", 600)
    leaders, others = [replica(True) for _ in range(TRANSFERS_MAX + 2)], [replica(False), replica(True, voter_count=1)]
    deleted = leaders[-1]
    task = asyncio.create_task(quiesce_replicas([*leaders, *others], lambda tablet: tablet is not deleted))
    await until(lambda: quiescing_count(leaders))
    assert (quiescing_count(leaders), quiescing_count(others)) == (TRANSFERS_MAX, 2)
    for leader in leaders:
        leader.is_leader = False
    await task
    assert quiescing_count(leaders) == TRANSFERS_MAX + 1 and not deleted.fed


@in_loop
async def test_leaders_that_cannot_step_down_do_not_hold_up_the_others(monkeypatch):
    monkeypatch.setattr(quiescing, "_PATIENCE_S", 0.01)
    leaders = [replica(True) for _ in range(3 * TRANSFERS_MAX)]
    await quiesce_replicas(leaders, lambda tablet: True)
    assert quiescing_count(leaders) == len(leaders)
