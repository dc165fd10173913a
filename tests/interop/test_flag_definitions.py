"""Our servers' flags, compared with the definitions that the real servers print for --helpxml."""
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

import pytest
from support.real_kudu import oracle
from support.servers.flagged_servers import LOCAL, operating
from support.waiting import WAIT_S, in_loop

from kudu_servers.base.flags import Flag
from kudu_servers.master import Master
from kudu_servers.master.rules.flags import FLAGS as MASTER_FLAGS
from kudu_servers.tserver.flags import FLAGS as TSERVER_FLAGS
from kudu_servers.tserver.server import TabletServer

TYPES = {"bool": bool, "string": str, "double": float, "int32": int, "uint32": int, "int64": int, "uint64": int}
# The manual gives our defaults for these.
OTHER_DEFAULTS = {"rpc_bind_addresses", "webserver_port", "rpc_tls_ciphers", "webserver_tls_ciphers",
                  "ipki_server_key_size", "log_cache_size_limit_mb", "trusted_subnets", "log_force_fsync_all"}
OWN_FLAGS = {"authz_policy_file", "encryption_key_cmd", "encryption_key_file", "ipki_private_key_password_cmd",
             "log_archive_dir", "log_archive_timeout_sec", "machine_name", "scanner_max_count", "scanner_max_threads",
             "scanner_memory_limit_mb", "scanner_time_budget_ms", "scrub_bytes_per_sec", "scrub_interval_sec",
             "webserver_admin_password_file", "log_zero_ahead", "force_default_num_replicas",
             "master_addresses_are_seeds", "rpc_member_names"}


class Definition(NamedTuple):
    type: str
    default: str
    tags: list[str]


class Program(NamedTuple):
    server: type[Master | TabletServer]
    ours: Sequence[Flag]
    real: dict[str, Definition]

    def shared(self) -> list[tuple[Flag, Definition]]:
        return [(flag, self.real[flag.name]) for flag in self.ours if flag.name in self.real]


@pytest.fixture(scope="module", params=["kudu-master", "kudu-tserver"])
def program(request: pytest.FixtureRequest) -> Program:
    kudu = oracle.require_kudu()
    printed = subprocess.run([kudu.program(request.param), "--helpxml"], env=kudu.environment(), capture_output=True,
                             timeout=WAIT_S, check=False).stdout
    real = {flag.findtext("name", ""): Definition(flag.findtext("type", ""), flag.findtext("default", ""),
                                                  flag.findtext("tags", "").split(","))
            for flag in ElementTree.fromstring(printed).iter("flag")}
    if request.param == "kudu-master":
        return Program(Master, MASTER_FLAGS, real)
    return Program(TabletServer, TSERVER_FLAGS, real)


def test_names_types_and_defaults_are_kudus(program: Program) -> None:
    assert {flag.name for flag in program.ours} - program.real.keys() <= OWN_FLAGS
    assert [flag.name for flag, real in program.shared() if type(flag.default) is not TYPES[real.type]] == []
    assert {flag.name for flag, real in program.shared() if flag.parse(real.default) != flag.default} <= OTHER_DEFAULTS


def test_what_kudu_changes_at_run_time_or_redacts_is_changed_or_redacted(program: Program) -> None:
    assert [flag.name for flag, real in program.shared()
            if flag.help and "runtime" in real.tags and not flag.runtime] == []
    assert [flag.name for flag, real in program.shared() if "sensitive" in real.tags and not flag.sensitive] == []


@in_loop
async def test_a_server_starts_from_a_flag_file_with_all_of_kudus_defaults(program: Program, tmp_path: Path) -> None:
    (tmp_path / "flags").write_text("".join(f"--{name}={real.default}\n" for name, real in program.real.items()))
    alone = {"tserver_master_addrs": ""} if program.server is TabletServer else {}
    server = program.server(f"--flagfile={tmp_path / 'flags'}", fs_wal_dir=tmp_path / "data", **LOCAL, **alone)
    assert not [warning for warning in server.flags.warnings if "treated as" in warning]
    async with operating(server) as operator:
        for flag, real in program.shared():
            assert await operator.try_set(flag.name, real.default, force=True) == "SUCCESS", flag.name
