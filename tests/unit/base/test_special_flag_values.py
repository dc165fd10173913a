"""Values of flags that mean something special to Kudu, or that Kudu accepts beyond what these servers support."""
import contextlib
from pathlib import Path

import pytest
from support.servers.flagged_servers import tablet_server
from support.waiting import in_loop, until

from kudu_servers import TabletServer
from kudu_servers.base import memory
from kudu_servers.base.flags import Flags
from kudu_servers.base.security_flags import TLS_13_CIPHERS
from kudu_servers.tserver.flags import FLAGS
from kudu_storage.errors import ConnectionLost, InvalidArgument


@pytest.mark.parametrize(("name", "text", "used"), [
    ("tablet_history_max_age_sec", "-1", -1), ("tablet_history_max_age_sec", "-7", -7),
    ("rpc_default_keepalive_time_ms", "-1000", -1000), ("webserver_tls_ciphersuites", TLS_13_CIPHERS, TLS_13_CIPHERS),
    ("webserver_tls_ciphersuites", "", ""), ("webserver_tls_min_protocol", "TLSv1", "tlsv1"),
    ("time_source", "auto", "auto"), ("log_compression_codec", "NO_COMPRESSION", "no_compression")])
def test_a_special_value_is_accepted_without_a_warning(name: str, text: str, used: object) -> None:
    flags = Flags(FLAGS, [f"--{name}={text}"])
    assert (flags[name], flags.warnings) == (used, [])


@pytest.mark.parametrize(("name", "given", "used"), [
    ("log_cache_size_limit_mb", 4096, 1024), ("block_cache_capacity_mb", 0, 1), ("memory_limit_hard_bytes", -2, -1),
    ("webserver_hsts_max_age_seconds", -2, -1), ("v", -1, 0),
    ("leader_failure_max_missed_heartbeat_periods", 0.5, 1.0)])
def test_the_nearest_supported_number_is_used_with_a_warning(name: str, given: float, used: float) -> None:
    flags = Flags(FLAGS, [f"--{name}={given}"])
    assert (flags[name], flags.warnings) == (used, [f"--{name}={given} is treated as {used}"])


@pytest.mark.parametrize("argument", [
    "--maintenance_manager_num_threads=0", "--rpc_max_message_size=1000", "--fs_target_data_dirs_per_tablet=-1",
    "--tablet_copy_download_threads_nums_per_session=0", "--jwks_update_frequency_s=0", "--scanner_ttl_ms=2147483648"])
def test_values_that_kudu_rejects_are_rejected(argument: str) -> None:
    with pytest.raises(InvalidArgument, match="takes an integer"):
        Flags(FLAGS, [argument])


@pytest.mark.parametrize("name", ["a b", "a,b", "é", "a" * 256])
def test_an_invalid_machine_name_is_rejected(tmp_path: Path, name: str) -> None:
    with pytest.raises(InvalidArgument, match="--machine_name takes"):
        TabletServer(fs_wal_dir=tmp_path, machine_name=name)


@pytest.mark.parametrize(("name", "limit", "group_bytes", "warns"), [
    ("a", 0, None, True), ("", 0, None, False), ("a", 1 << 30, None, False), ("a", 0, 1 << 30, False)])
@in_loop
async def test_a_server_that_shares_its_machine_warns_if_it_may_take_all_memory(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, name: str, limit: int,
        group_bytes: int | None, warns: bool) -> None:
    monkeypatch.setattr(memory, "machine_bytes", lambda: group_bytes or memory.physical_bytes())
    async with tablet_server(tmp_path, machine_name=name, memory_limit_hard_bytes=limit):
        assert ("shares its machine" in caplog.text) == warns


@in_loop
async def test_a_keepalive_time_of_zero_closes_idle_connections(tmp_path: Path) -> None:
    async with tablet_server(tmp_path, rpc_default_keepalive_time_ms=0) as server:
        connections = server.server.manager.host.shared.endpoint.server.connections
        with contextlib.suppress(ConnectionLost):       # on a busy machine it may be idle before its first RPC
            await server.call("GetStatus")
        await until(lambda: not connections)
