"""The master places no new replicas on a tablet server whose disk is down to its reserve."""
from pathlib import Path

import pytest
from support.servers.master_stage import Stage
from support.waiting import in_loop, until

from kudu_storage.fs.blocks.store import BlockStore

pytestmark = pytest.mark.simulated


@in_loop
async def test_a_full_server_gets_new_replicas_only_when_it_has_space_again(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        full, other = await stage.tserver("full", fs_wal_dir_reserved_bytes=1 << 62), await stage.tserver("other")
        caller, known = stage.caller(master), master.tservers.by_uuid
        await until(lambda: not known[other.uuid.encode()].is_doubtful)
        await caller.create("first", buckets=2, replicas=1)
        await until(lambda: len(other.manager.replicas) == 2)

        full.flags.change("fs_wal_dir_reserved_bytes", "0")
        await until(lambda: not known[full.uuid.encode()].is_last_resort)
        await caller.create("second", buckets=2, replicas=1)
        await until(lambda: full.manager.replicas)


@pytest.mark.parametrize("machine", ["", "shared"])
@in_loop
async def test_a_replica_that_a_full_server_rejects_is_re_replicated_elsewhere(tmp_path: Path, machine: str) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        await stage.tserver("full", fs_wal_dir_reserved_bytes=1 << 62, machine_name=machine)
        for name in "ab":
            await stage.tserver(name)
        await stage.caller(master).create("t")
        spare = await stage.tserver("spare", machine_name=machine)
        await until(lambda: any(spare.uuid in tablet.status().committed_config.voters
                                for tablet in spare.manager.tablets()))


@in_loop
async def test_an_idle_server_frees_the_space_that_a_shortage_has_kept(tmp_path: Path, monkeypatch) -> None:
    retries = []
    monkeypatch.setattr(BlockStore, "discard_blocks", lambda *arguments: retries.append(arguments))
    async with Stage(tmp_path) as stage:
        await stage.master()
        server = await stage.tserver("idle", fs_wal_dir_reserved_bytes=1 << 62)
        await until(lambda: (server._base.tenant.blocks,) in retries)
