"""The scrub of a RaftReplica."""
import asyncio
import contextlib
import os

import pytest
from support.commands import refusal, run_ours, succeeds
from support.files.scrubs import FAST, flip
from support.replicas.disk_machines import OnSqlite
from support.replicas.replica_group import Group
from support.waiting import in_loop, until

from consensus.replica.monitoring import wsgi_app


async def problems_of(replica):
    for _ in range(2):
        before = replica.status().scrub["last_pass"]
        await until(lambda before=before: replica.status().scrub["last_pass"] != before)
    return replica.status().scrub["problems"]


@pytest.mark.parametrize(("fault", "suffix", "key"), [
    (flip, "", None), (os.unlink, "", None), (flip, ".*/db", bytes(range(32))), (os.unlink, ".*/db", None)])
@in_loop
async def test_a_bad_snapshot_is_reported_until_a_newer_one_replaces_it(tmp_path, fault, suffix, key):
    with contextlib.closing(OnSqlite(tmp_path / "db")) as machine:
        async with Group(tmp_path, "a", wire=True, sm=machine, key=key, segment_size="16KiB", repair=False,
                         **FAST) as group:
            replica = await group.leader()
            for _ in range(4):
                await replica.propose(os.urandom(12_000))
                await replica.snapshot()
            assert not await problems_of(replica)
            assert key or "1 Raft replica: 0 problems" in succeeds("scrub", replica.folder)
            (path,) = (tmp_path / "a/snapshots").glob(replica.tablet_id + suffix)
            fault(path)
            (problem,) = await problems_of(replica)
            assert str(path) in problem
            if key is None:
                refusal("scrub", replica.folder)
            (metrics,) = await asyncio.to_thread(wsgi_app(replica), {"PATH_INFO": "/metrics"}, lambda *_: None)
            assert b'scrub_problems{group="default",member="a"} 1' in metrics and b"scrub_last_pass" in metrics
            status = await asyncio.to_thread(run_ours, "raft", "status", f"a={group.peers['a']}")
            assert status.returncode == 1 and "its scrub has found" in status.stdout + status.stderr
            await replica.propose(b"more")
            await replica.snapshot()
            assert not await problems_of(replica)
    assert key or "the scrub has found" in succeeds("raft", "trail", replica.folder)


@pytest.mark.simulated
@in_loop
async def test_the_scrub_continues_after_a_snapshot_has_replaced_the_log(tmp_path, caplog):
    async with Group(tmp_path, segment_size="16KiB", cache_size=0, **FAST) as group:
        leader = await group.leader()
        name = next(name for name in "abc" if name != leader.name)
        await group.level()
        await group.stop(name)
        for _ in range(6):
            await leader.propose(os.urandom(8000).hex().encode())
            await leader.snapshot()
        replica = await group.start(name)
        await group.level()
        assert replica.status().snapshot_index and not await problems_of(replica)
    assert "the scrub" not in caplog.text
