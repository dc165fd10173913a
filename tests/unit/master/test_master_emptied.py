"""Masters that have lost their catalog: they found no second cluster, and the survivor's catalog stays intact."""
import asyncio
import logging
import re
import shlex
import shutil
import threading
from pathlib import Path
from typing import Any

import pytest
from support.commands import succeeds
from support.servers.master_calls import COLUMNS
from support.servers.master_stage import NO_SERVERS, Stage
from support.waiting import in_loop, until, until_result

from kudu_servers.master import Master, joining
from kudu_servers.master.group import host_port
from kudu_servers.tablet_manager import replica
from kudu_servers.tablet_manager.files import MASTERS_TABLET
from kudu_storage.errors import KuduStorageError, Timeout

pytestmark = pytest.mark.simulated


async def stopped_cluster(stage: Stage) -> str:
    """Make the masters a, b and c, each with the table t in its catalog. Returns the cluster id."""
    masters = [await stage.master(name, "abc", **NO_SERVERS) for name in "abc"]
    await stage.ask_leader(masters, "CreateTable", name="t", schema={"columns": COLUMNS})
    managers = [master.catalog_manager for master in masters]
    applied_index = max(one.tablet.rows.applied_index for one in managers if one.tablet)
    await until(lambda: all(one.cluster_id and one.tablet.rows.applied_index >= applied_index for one in managers))
    await asyncio.gather(*(master.stop() for master in masters))
    return masters[0].catalog_manager.cluster_id


def remove_catalog(directory: Path) -> None:
    """As `kudu local_replica delete --clean_unsafe` does: the master keeps its uuid."""
    shutil.rmtree(directory / "wals" / MASTERS_TABLET)
    for name in ("tablet-meta", "consensus-meta"):
        (directory / name / MASTERS_TABLET).unlink()


def voter_count(master: Master) -> int:
    return len(master.catalog_manager.tablet.status().committed_config.voters) if master.catalog_manager.tablet else 0


@in_loop
async def test_a_master_that_is_opening_its_catalog_is_not_taken_for_empty(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    may_open, open_tablet = threading.Event(), replica.open_tablet
    async with Stage(tmp_path) as stage:
        await stopped_cluster(stage)
        monkeypatch.setattr(replica, "open_tablet", lambda *arguments: may_open.wait() and open_tablet(*arguments))
        try:
            await stage.master("c", "cab")
            for name in "ab":
                shutil.rmtree(tmp_path / name)
            emptied = [await stage.master(name, "cab") for name in "ab"]
            await until(lambda: "catalog is not running yet" in caplog.text or emptied[0].manager.replicas)
        finally:
            may_open.set()
        with pytest.raises(Timeout, match=r"to elect a leader; the master at .* has no catalog"):
            await emptied[0].ready(60)
        assert not any(master.manager.replicas for master in emptied)


@in_loop
async def test_masters_that_kept_their_uuids_get_a_copy_and_never_an_empty_catalog(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        cluster_id = await stopped_cluster(stage)
        shutil.copytree(tmp_path / "b", tmp_path / "backup")
        for name in "ab":
            remove_catalog(tmp_path / name)
        survivor = await stage.master("c", "abc")
        first, second = [await stage.master(name, "abc") for name in "ab"]
        await until(lambda: "to elect a leader" in first.why_not_ready() or first.manager.replicas)
        await second.stop()
        assert not first.manager.replicas and not second.manager.replicas
        masters = [first, survivor, await stage.master("b", "abc", fs_wal_dir=restored(tmp_path))]
        await until(lambda: first.catalog_manager.cluster_id == cluster_id)
        assert [table.name for table in (await stage.ask_leader(masters, "ListTables")).tables] == ["t"]


def restored(tmp_path: Path) -> Path:
    shutil.rmtree(tmp_path / "b")
    return (tmp_path / "backup").rename(tmp_path / "b")


@in_loop
async def test_the_survivor_refuses_a_group_that_was_founded_around_it(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    async def found_as_kudu_does(self: joining.Joining, **_: object) -> Any:
        survey = await until_result(lambda: joining.take_survey(self._base, self._group, self._group.listed),
                                    lambda found: len(found.masters) == 3)
        return joining.initial_config({one.uuid: one.address for one in survey.masters})

    async with Stage(tmp_path) as stage:
        cluster_id = await stopped_cluster(stage)
        survivor = await stage.master("c", "abc")
        before = (await until(lambda: survivor.catalog_manager.tablet)).status()
        monkeypatch.setattr(joining.Joining, "first_config", found_as_kudu_does)
        for name in "ab":
            shutil.rmtree(tmp_path / name)
        emptied = [await stage.master(name, "abc", **NO_SERVERS) for name in "ab"]
        for name in ("u", "v", "w"):
            await stage.ask_leader(emptied, "CreateTable", name=name, schema={"columns": COLUMNS})
        await until(lambda: "rejecting Raft requests" in caplog.text
                or survivor.catalog_manager.tablet.status().last > before.last)
        after = survivor.catalog_manager.tablet.status()
        assert (after.term, after.last, after.leader_id) == (before.term, before.last, None)
        assert await until(lambda: survivor.catalog_manager.cluster_id) == cluster_id


@pytest.mark.parametrize("names", ["abc", "abcde"])
@in_loop
async def test_an_emptied_master_returns_while_a_majority_runs(tmp_path: Path, names: str) -> None:
    async with Stage(tmp_path) as stage:
        masters = [await stage.master(name, names, **NO_SERVERS) for name in names]
        await stage.ask_leader(masters, "CreateTable", name="t", schema={"columns": COLUMNS})
        for master in masters[:len(names) // 2]:
            await master.stop()
        shutil.rmtree(tmp_path / "a")
        returned = await stage.master("a", names)
        await returned.ready()
        await until(lambda: voter_count(returned) == len(names))
        voters = returned.catalog_manager.tablet.status().committed_config.voters
        assert set(voters) == {master.uuid for master in (returned, *masters[1:])}
        assert await until(lambda: returned.catalog_manager.cluster_id) == masters[-1].catalog_manager.cluster_id


@pytest.mark.parametrize("lost", ["a", "a data", "a other data"])
@in_loop
async def test_a_master_that_has_lost_one_of_its_disks_returns(tmp_path: Path, lost: str) -> None:
    flags = {"fs_data_dirs": [tmp_path / name for name in sorted({"a data", lost} - {"a"})], "flush_threshold_mb": 0}
    async with Stage(tmp_path) as stage:
        first = await stage.master("a", "abc", **flags, **NO_SERVERS)
        masters = [first, *[await stage.master(name, "abc", **NO_SERVERS) for name in "bc"]]
        await stage.ask_leader(masters, "CreateTable", name="t", schema={"columns": COLUMNS})
        await until(lambda: first.catalog_manager.tablet.superblock.rowsets)
        await first.stop()
        shutil.rmtree(tmp_path / lost)
        (tmp_path / lost).mkdir()
        try:
            returned = await stage.master("a", "abc", **flags)
        except KuduStorageError as error:
            await asyncio.to_thread(succeeds, *shlex.split(re.search("run `kudu-storage (.*?)`", str(error))[1]))
            returned = await stage.master("a", "abc", **flags)
        await returned.ready()
        await until(lambda: voter_count(returned) == 3 and returned.catalog_manager.cluster_id)


@in_loop
async def test_a_removed_master_stays_out_and_another_clusters_master_takes_no_place(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        await stopped_cluster(stage)
        (tmp_path / "c").rename(tmp_path / "foreign")
        for name in "ab":
            shutil.rmtree(tmp_path / name)
        await stopped_cluster(stage)
        masters = [await stage.master(name, "abc") for name in "ab"]
        leader = await stage.leading(masters)
        foreign = await stage.master("c", "abc", fs_wal_dir=tmp_path / "foreign")
        await asyncio.sleep(10)
        assert voter_count(leader) == 3 and "only if it is started on empty directories" in foreign.why_not_ready()
        await foreign.stop()
        await stage.ask_leader(masters, "RemoveMaster", rpc_addr=host_port(foreign.address))
        await stage.master("c", "abc")
        await asyncio.sleep(10)
        assert len(leader.catalog_manager.tablet.status().committed_config.peers) == 2


@in_loop
async def test_a_master_that_was_added_during_a_downtime_is_accepted(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        await stopped_cluster(stage)
        shutil.copytree(tmp_path / "b", tmp_path / "backup")
        masters = [await stage.master(name, "abcd") for name in "abcd"]
        await until(lambda: all(voter_count(master) == 4 for master in masters)
                    and masters[3].catalog_manager.cluster_id)
        await asyncio.gather(*(master.stop() for master in masters[:3]))
        why_refused = (await stage.master("b", "abcd", fs_wal_dir=restored(tmp_path))).base.endpoint.service.why_refused
        assert why_refused(masters[3].uuid) is not None
        await until(lambda: why_refused(masters[3].uuid) is None)
        assert why_refused("f" * 32) is not None


@in_loop
async def test_a_master_that_has_fallen_behind_the_leaders_log_gets_a_copy(tmp_path: Path) -> None:
    forgetful = {**NO_SERVERS, "log_max_segments_to_retain": 1, "log_segment_size_mb": 1, "flush_threshold_mb": 0,
                 "log_target_replay_size_mb": 1, "maintenance_manager_polling_interval_ms": 20}
    async with Stage(tmp_path) as stage:
        await stopped_cluster(stage)
        for name in ("second", "third"):        # each start begins a new log segment
            masters = [await stage.master(one, "abc", **forgetful) for one in "ab"]
            await stage.ask_leader(masters, "CreateTable", name=name, schema={"columns": COLUMNS})
            last_index = (await stage.leading(masters)).catalog_manager.tablet.rows.applied_index
            if name == "second":
                missed_index = last_index
                await asyncio.gather(*(master.stop() for master in masters))
        await until(lambda: all(one.catalog_manager.tablet.store.log.first_index > missed_index for one in masters))
        late = (await stage.master("c", "abc")).catalog_manager
        await until(lambda: late.tablet is not None and late.tablet.rows.applied_index >= last_index)
        assert late.tablet.store.log.first_index > missed_index
