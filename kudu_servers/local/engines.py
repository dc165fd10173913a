"""How a local server is started: as one of ours, or as a program of Apache Kudu. Both take the same flags."""
import os
import shutil
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kudu_servers.base.flags import text_of
from kudu_servers.local.layout import LocalServer
from kudu_servers.local.supervisor import HOST, PRIVATE
from kudu_storage.common.limits import MIB
from kudu_storage.errors import InvalidArgument, NotFound
from kudu_storage.fs.files.presence import is_dir, is_file
from kudu_storage.fs.files.space import ONE_PERCENT, disk_space

type GivenFlags = Mapping[str, object] | Iterable[str]
_KINDS: Final = ("master", "tserver")
_OF_ALL: Final = ("--time_source=system_unsync",)     # servers of one machine need no NTP; ksck wants it alike on all
_RESERVE_BYTES_MAX: Final = 64 * MIB
_DOC_ROOTS: Final = ("www", "lib/kudu/www")       # of a release or a build tree, and of a system's package
_OF_REAL: Final = (
    "--unlock_unsafe_flags",
    "--unlock_experimental_flags",
    "--wall_clock_jump_detection=disabled",     # else the server asks the metadata services of clouds where it runs
    "--rpc_server_allow_ephemeral_ports",
    "--enable_minidumps=false",
)


@dataclass(frozen=True, slots=True)
class Engine:
    """A kind of server binary. `commands` has the start of the command line for each kind of server, and `environment`
    the additional environment variables."""

    commands: Mapping[str, Sequence[str]]
    environment: Mapping[str, str]

    def command(self, server: LocalServer, masters: Sequence[LocalServer], given: Sequence[str]) -> list[str]:
        """Return a server's command line. The last value of a flag wins, so `given` cannot change its directory or
        address."""
        addresses = ",".join(master.address for master in masters)
        command = [*self.commands[server.kind], *_OF_ALL, *_reserves(server.folder.parent), "--logtostderr",
                   f"--log_dir={server.folder.parent}",     # else a real server leaves its diagnostics in /tmp
                   *given, f"--fs_wal_dir={server.folder}",
                   f"--server_dump_info_path={server.info_path}", "--server_dump_info_format=json",
                   f"--rpc_bind_addresses={HOST}:{server.bound_port}", f"--rpc_advertised_addresses={server.address}",
                   f"--webserver_interface={HOST}",
                   "--webserver_enabled=false" if server.web_port is None else f"--webserver_port={server.web_port}"]
        if server.kind == "tserver":
            command.append(f"--tserver_master_addrs={addresses}")
        elif len(masters) > 1:
            command.append(f"--master_addresses={addresses}")
        return command


def _reserves(directory: Path) -> list[str]:
    """The default of 1% would refuse all writes on a developer's large disk that has gigabytes left."""
    reserve_bytes = min(disk_space(directory).reserve_bytes(ONE_PERCENT), _RESERVE_BYTES_MAX)
    return [f"--fs_wal_dir_reserved_bytes={reserve_bytes}", f"--fs_data_dirs_reserved_bytes={reserve_bytes}"]


def find_engine(name: str) -> Engine:
    """Return the engine with this name. Raises InvalidArgument, or NotFound if Apache Kudu's binaries are missing."""
    if name == "ours":
        return Engine({kind: [kind, PRIVATE] for kind in _KINDS}, {})
    if name != "real":
        raise InvalidArgument(f'engine must be "ours" or "real", not {name!r:.40}')
    programs = {kind: _real_program(f"kudu-{kind}") for kind in _KINDS}
    libraries, environment = programs["master"].parent.parent / "lib", {}
    if is_dir(libraries / "sasl2"):      # the release in Maven's kudu-binary brings its own
        environment = {"LD_LIBRARY_PATH": str(libraries), "SASL_PATH": str(libraries / "sasl2")}
    return Engine({kind: [str(program), *_OF_REAL, *_doc_root(program)] for kind, program in programs.items()},
                  environment)


def _doc_root(program: Path) -> list[str]:
    """Return the flag for the templates of Kudu's pages, which a server finds by itself only through $KUDU_HOME."""
    found = (parent / place for parent in program.parents[:4] for place in _DOC_ROOTS)
    return [f"--webserver_doc_root={path}" for path in found if is_file(path / "home.mustache")][:1]


def _real_program(name: str) -> Path:
    home = os.environ.get("KUDU_BIN_DIR")
    found = shutil.which(name, path=f"{home}/bin:{home}/sbin:{home}" if home else None)
    if found is None:
        raise NotFound(f"{name} is not " + (f"in KUDU_BIN_DIR ({home})" if home else "on the PATH"),
                       advice="set KUDU_BIN_DIR to a release of Apache Kudu")
    return Path(found).resolve()


def arguments_of(flags: GivenFlags) -> list[str]:
    """`{"name": value}`, or texts such as `--name=value`, as parts of a command line."""
    if isinstance(flags, Mapping):
        flags = [f"{name}={text_of(value)}" for name, value in flags.items()]
    return ["--" + str(flag).lstrip("-") for flag in ([flags] if isinstance(flags, str) else flags)]
