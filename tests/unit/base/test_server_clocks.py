"""Servers whose clocks are wrong or were wrong, and clocks past May 2041, when hybrid timestamps pass 2**63."""
import asyncio
import time
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.servers.master_calls import SimulatedServer
from support.servers.master_stage import Stage
from support.waiting import in_loop, until

import kudu_storage.client as kudu
from consensus.member._native import elapsed_us
from consensus.transport import krpc
from kudu_servers.base import generic
from kudu_servers.base import server as base
from kudu_servers.tserver import clock_check
from kudu_servers.tserver.server import TabletServer
from kudu_storage._native.base import HybridClock, system_us
from kudu_storage.client.admin.health import judge
from kudu_storage.client.admin.survey import SurveySettings, survey
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.common.hybrid_time import AHEAD_US_MAX, from_micros, to_micros
from kudu_storage.errors import ClusterError, RemoteError
from kudu_storage.wal.log import BaseLog

pytestmark = pytest.mark.simulated

SECOND_US = 1_000_000
HOUR_US = 3600 * SECOND_US


def create(client: Any, name: str, replica_count: int = 1) -> None:
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
    client.create_table(name, builder.build(), kudu.Partitioning().set_range_partition_columns([]),
                        n_replicas=replica_count)


def write_and_count(client: Any, name: str, key: int) -> list[int]:
    """The number of rows after the write, in each read mode."""
    table, session = client.table(name), client.new_session(timeout_ms=60_000)
    session.apply(table.new_insert({"id": key}))
    session.flush()
    return [table.scanner().set_read_mode(mode).count()
            for mode in (kudu.READ_LATEST, kudu.READ_AT_SNAPSHOT, kudu.READ_YOUR_WRITES)]


async def connected(stage: Stage) -> Any:
    client = await asyncio.to_thread(kudu.connect, stage.address("m"))
    stage.push_async_callback(asyncio.to_thread, client.close)
    return client


async def start_ahead(stage: Stage, name: str, **flags: Any) -> TabletServer:
    clock = HybridClock(lambda: system_us() + HOUR_US, elapsed_us=elapsed_us)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(krpc, "time", SimpleNamespace(time_ns=lambda: (system_us() + HOUR_US) * 1000))
        patch.setattr(clock_check, "_MASTERS_START_S", 60)
        clocks = [clock]        # a master that starts meanwhile gets an ordinary one
        patch.setattr(base, "HybridClock", lambda **options: clocks.pop() if clocks else HybridClock(**options))
        return await stage.tserver(name, **flags)


async def two_tables_on_two_servers(stage: Stage, client: Any) -> None:
    """The server "wrong" has the table t, and is stopped. The server "right" has the table u."""
    wrong = await stage.tserver("wrong")
    await asyncio.to_thread(create, client, "t")
    await wrong.stop()
    await stage.tserver("right")
    await asyncio.to_thread(create, client, "u")


async def ksck_errors(stage: Stage) -> list[str]:
    host, port = stage.address("m").split(":")
    cluster = Cluster([Address(host, int(port))])
    try:
        return [error.message for error in judge(await survey(cluster, SurveySettings())).errors]
    finally:
        await cluster.close()


@in_loop
async def test_a_server_that_starts_ahead_of_the_masters_gives_no_timestamps_of_the_future(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        await stage.master()
        client = await connected(stage)
        await two_tables_on_two_servers(stage, client)
        server = await start_ahead(stage, "wrong")
        assert server.manager.host.shared.endpoint.instance_seqno < system_us() + HOUR_US // 2
        assert await asyncio.to_thread(write_and_count, client, "t", 1) == [1, 1, 1]
        assert to_micros(client.cluster.latest_timestamp) < system_us() + HOUR_US // 2


@in_loop
async def test_a_server_with_a_one_replica_tablet_waits_for_a_master_to_compare_clocks(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with Stage(tmp_path) as stage:
        master, server = await stage.master(), await stage.tserver("wrong")
        await asyncio.to_thread(create, await connected(stage), "t")
        await asyncio.gather(master.stop(), server.stop())
        asked, time_us = [], clock_check.ClockCheck._time_us
        monkeypatch.setattr(clock_check.ClockCheck, "_time_us", lambda *given: asked.append(1) or time_us(*given))
        starting = asyncio.create_task(start_ahead(stage, "wrong"))
        await until(lambda: len(asked) > 1)
        await stage.master()
        assert (await starting).manager.host.shared.clock.is_held_back()


@in_loop
async def test_a_server_that_starts_before_the_masters_compares_clocks_before_it_registers(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        compare_at_start = clock_check.ClockCheck.compare_at_start

        async def then_start_a_master(check: clock_check.ClockCheck, **options: bool) -> None:
            await compare_at_start(check, **options)
            await stage.master()

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(clock_check.ClockCheck, "compare_at_start", then_start_a_master)
            await start_ahead(stage, "wrong")
        client = await connected(stage)
        await asyncio.to_thread(create, client, "t")
        assert await asyncio.to_thread(write_and_count, client, "t", 1) == [1, 1, 1]
        assert to_micros(client.cluster.latest_timestamp) < system_us() + HOUR_US // 2


@in_loop
async def test_a_held_back_server_measures_ages_by_the_masters_time(tmp_path: Path,
                                                                    monkeypatch: pytest.MonkeyPatch) -> None:
    """By the machine's clock, history and write results would expire at once, and no replica would ever catch up."""
    true_ns, month_us = time.time_ns, 30 * 24 * HOUR_US
    monkeypatch.setattr(generic, "system_us", lambda: true_ns() // 1000)
    monkeypatch.setattr(BaseLog, "may_have_lost_tail", True)
    async with Stage(tmp_path) as stage:
        await stage.master()
        client, server = await connected(stage), await stage.tserver("wrong")
        await asyncio.to_thread(create, client, "t")
        await asyncio.to_thread(write_and_count, client, "t", 1)
        before = client.cluster.latest_timestamp
        await server.stop()
        monkeypatch.setattr(time, "time_ns", lambda: true_ns() + month_us * 1000)
        server = await stage.tserver("wrong")
        await until(lambda: [tablet for tablet in server.manager.tablets() if tablet.has_caught_up])
        assert await asyncio.to_thread(write_and_count, client, "t", 2) == [2, 2, 2]
        (tablet,) = server.manager.tablets()
        await asyncio.to_thread(tablet._maintenance.facts)
        assert tablet.store.results.remembered()
        assert tablet.rows.ancient_history_mark < before and tablet.rows.coming_history_mark < before


@in_loop
async def test_a_log_of_the_future_locks_no_client_out_and_ksck_reports_it(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        await stage.master()
        client = await connected(stage)
        await two_tables_on_two_servers(stage, client)
        alone = await start_ahead(stage, "wrong", tserver_master_addrs="")
        (tablet,) = alone.manager.tablets()
        await until(lambda: tablet.is_leader and tablet.rows.applied_index == tablet.status().last.index)
        await alone.stop()
        await stage.tserver("wrong")
        for count in (1, 2):
            for name in "tu":
                assert await asyncio.to_thread(write_and_count, client, name, count) == [count] * 3
        assert to_micros(client.cluster.latest_timestamp) > system_us() + AHEAD_US_MAX
        scanner = (await asyncio.to_thread(client.table, "t")).scanner().set_read_mode(kudu.READ_AT_SNAPSHOT)
        with pytest.raises(ClusterError):       # and not 0 rows
            await asyncio.to_thread(scanner.set_snapshot(datetime.now(UTC)).set_timeout_ms(300).count)
        assert any(f"tablet server {stage.address('wrong')} is 3" in error for error in await ksck_errors(stage))


@in_loop
async def test_a_lower_sequence_number_is_refused_only_while_the_other_instance_is_heard(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master()
        server = await stage.enter_async_context(SimulatedServer(master.address))
        registered = master.tservers.by_uuid[server.uuid]
        registered.instance.instance_seqno += HOUR_US
        registered._heard_at += 3600        # however slow this test runs
        with pytest.raises(RemoteError, match="a newer instance"):
            await server.register()
        await server.master.channel.close()
        await until(lambda: registered.is_doubtful)
        server.master = stage.caller(master)
        assert not (await server.register()).needs_reregister


@in_loop
async def test_a_cluster_works_when_timestamps_pass_the_signed_range(tmp_path: Path,
                                                                     monkeypatch: pytest.MonkeyPatch) -> None:
    true_ns = time.time_ns
    ahead_ns = int(datetime(2042, 1, 1, tzinfo=UTC).timestamp() * 1e9) - true_ns()
    monkeypatch.setattr(time, "time_ns", lambda: true_ns() + ahead_ns)
    async with Stage(tmp_path) as stage:
        await stage.master()
        servers = [await stage.tserver(name) for name in "123"]
        client = await connected(stage)
        await asyncio.to_thread(create, client, "t", 3)
        for count in range(1, 9):
            assert await asyncio.to_thread(write_and_count, client, "t", count) == [count] * 3
        assert client.cluster.latest_timestamp > 2**63
        assert any(tablet.member.raft.fast_path is not None and tablet.member.raft.fast_path.steps
                   for server in servers for tablet in server.manager.tablets())
        for server in servers:
            await server.stop()
        for name in "123":
            await stage.tserver(name)
        assert await asyncio.to_thread(write_and_count, client, "t", 9) == [9] * 3


class Machine:
    def __init__(self) -> None:
        self.true_us, self.ahead_us = 1000 * SECOND_US, 0
        self.clock = HybridClock(lambda: self.true_us + self.ahead_us, elapsed_us=lambda: self.true_us)

    def error_us(self) -> int:
        return to_micros(self.clock.timestamp()) - self.true_us


def test_a_clock_that_is_held_back_keeps_to_the_reference_until_they_agree() -> None:
    machine = Machine()
    machine.ahead_us = HOUR_US
    machine.clock.hold_back(machine.true_us)
    machine.true_us += 1000 * SECOND_US
    assert machine.error_us() == 0 and machine.clock.is_held_back()
    machine.clock.hold_back(machine.true_us + HOUR_US)      # it was the reference that was wrong
    assert machine.error_us() == HOUR_US and not machine.clock.is_held_back()


def test_a_reference_that_is_set_back_does_not_stop_a_running_clock() -> None:
    machine = Machine()
    machine.clock.hold_back(machine.true_us)
    machine.clock.hold_back(machine.true_us - 100 * SECOND_US)
    machine.true_us += SECOND_US
    assert machine.error_us() == 0


def test_a_reference_that_is_behind_the_previous_run_does_not_hold_a_clock_back() -> None:
    machine = Machine()
    machine.clock.keep_bound(from_micros(machine.true_us - 60 * SECOND_US), None)
    machine.clock.hold_back(machine.true_us - 500 * SECOND_US)
    assert machine.error_us() == 0 and not machine.clock.is_held_back()


def test_a_server_that_starts_ahead_again_does_not_vote_with_the_bound_of_its_wrong_clock() -> None:
    """A candidate ignores a vote whose floor is far ahead."""
    machine = Machine()
    machine.ahead_us = HOUR_US
    machine.clock.keep_bound(from_micros(machine.true_us + HOUR_US - SECOND_US), None)
    machine.clock.hold_back(machine.true_us)
    assert machine.clock.resume() == 0


def test_a_clock_does_not_confirm_its_own_leap() -> None:
    """A leader observes the last timestamp of each batch that it has stamped."""
    machine = Machine()
    machine.clock.timestamp()
    machine.ahead_us = HOUR_US
    for _ in range(50):
        machine.true_us += SECOND_US
        machine.clock.observe(machine.clock.timestamp() + 1)
    assert machine.clock.latest < from_micros(machine.true_us + AHEAD_US_MAX)
