"""The servers of a local cluster: their names, directories and ports.

    DIRECTORY/cluster.json     the ports, since a server must come back at the address that its peers know
    DIRECTORY/tserver-1/       --fs_wal_dir; beside it tserver-1.log, and tserver-1.json once it listens

A port is reserved by a socket that is bound and does not listen. A server can still take the port, but the kernel gives
it to no program that asks for a free one. So all servers start at once, and a killed one finds its port again.
"""
import json
import socket
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from kudu_servers.local.supervisor import HOST
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.files.presence import exists, is_dir
lazy from kudu_storage.fs.files.replacement import replace_file

MASTERS_MAX, TSERVERS_MAX, PORT_MAX = 7, 100, 65535
PORTS_FILE: Final = "cluster.json"


@dataclass(eq=False, repr=False, slots=True)
class LocalServer:
    """One master or tablet server of a `LocalCluster`, which starts and stops it.

    Attributes:
        name: The server's name in the cluster, such as `tserver-1`.
        folder: The directory with its WAL and data.
        port: The RPC port that clients and other servers connect to.
        uuid: Its permanent UUID, once it has started.
        pid: Its process ID, or None once the cluster has stopped it or seen it exit.
        is_paused: Whether `LocalCluster.pause()` has suspended it.
    """

    name: str
    folder: Path
    port: int                       # that others connect to
    bound_port: int                 # differs from `port` behind a relay
    web_port: int | None
    uuid: str = ""
    pid: int | None = None          # None once the cluster has stopped it or has seen it end
    is_paused: bool = False
    has_pages: bool = False
    instance: int = 0               # tells one start from another
    log_start: int = 0              # offset of the latest start's first line
    changed_flags: list[str] = field(default_factory=list)      # beyond the cluster's, since the latest start

    @property
    def kind(self) -> str:
        """The kind of server: `master` or `tserver`."""
        return self.name.partition("-")[0]

    @property
    def address(self) -> str:
        """The RPC address, as `host:port`."""
        return f"{HOST}:{self.port}"

    @property
    def url(self) -> str | None:
        """The URL of the server's web pages, or None if it serves none."""
        return f"http://{HOST}:{self.web_port}/" if self.has_pages else None

    @property
    def log_path(self) -> Path:
        """The file that the server logs to."""
        return self.folder.with_suffix(".log")

    @property
    def info_path(self) -> Path:
        """The file to which the server writes its UUID and addresses once it listens."""
        return self.folder.with_suffix(".json")

    def log_bytes(self) -> int:
        """Return the size of the log file, in bytes."""
        return self.log_path.stat().st_size if exists(self.log_path) else 0

    def log(self, start: int = 0, bytes_max: int = 1 << 20) -> str:
        """Return the log from byte offset `start` on. If that exceeds `bytes_max`, return only the last lines."""
        end = self.log_bytes()
        if end <= start:
            return ""
        with self.log_path.open("rb") as file:
            is_cut = file.seek(max(start, end - bytes_max)) > start
            text = file.read(bytes_max).decode(errors="replace")
        return "...\n" + text.partition("\n")[2] if is_cut else text

    def read_info(self) -> bool:
        """Update this object from `info_path`. Returns False if the server has not written that file yet."""
        try:
            info = json.loads(self.info_path.read_bytes())
        except (FileNotFoundError, ValueError):     # a real server does not write it in one step
            return False
        self.uuid, self.instance = info["node_instance"]["permanent_uuid"], int(info["node_instance"]["instance_seqno"])
        self.has_pages = self.web_port is not None and bool(info.get("bound_http_addresses"))
        return True

    def __repr__(self) -> str:
        return f"<{self.name} {self.address}>"


def server_names(masters: int, tservers: int) -> list[str]:
    """Raises InvalidArgument."""
    for what, count, least, most in (("masters", masters, 1, MASTERS_MAX), ("tservers", tservers, 0, TSERVERS_MAX)):
        if not isinstance(count, int) or not least <= count <= most:
            raise InvalidArgument(f"a local cluster must have {least} to {most} {what}, not {count!r:.40}")
    return [f"{kind}-{n + 1}" for kind, count in (("master", masters), ("tserver", tservers)) for n in range(count)]


def kept_ports(directory: Path) -> dict[str, int]:
    """Return the ports by server of the cluster in this directory, or {} for a new one. Raises InvalidArgument."""
    path = directory / PORTS_FILE
    if not exists(path):
        if exists(directory) \
                and (not is_dir(directory) or any(one.name != "lost+found" for one in directory.iterdir())):
            raise InvalidArgument("this directory is not empty and does not hold a local cluster", path=str(directory),
                                  advice="a new directory")
        return {}
    try:
        ports: dict[str, int] = json.loads(path.read_bytes())["ports"]
        if ports and all(type(port) is int and 0 < port <= PORT_MAX for port in ports.values()):
            return ports
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        pass
    raise InvalidArgument("the file that records the cluster's ports is unreadable or malformed", path=str(path),
                          advice='write {"ports": {"master-1": PORT, "tserver-1": PORT, ...}} as the logs show')


def count_of(kind: str, ports: dict[str, int]) -> int:
    return sum(name.startswith(kind) for name in ports)


def plan_servers(directory: Path, names: list[str], base_port: int, held: ExitStack, *, relayed: bool,
            web: bool) -> list[LocalServer]:
    """Return the servers, with ports reserved until `held` is closed. A `base_port` of 0 picks free ports, or those
    recorded in the directory. Raises InvalidArgument."""
    if not isinstance(base_port, int) or not 0 <= base_port <= PORT_MAX + 1 - len(names):
        raise InvalidArgument(f"the first of {len(names)} ports must be at most {PORT_MAX + 1 - len(names)}, or 0 for "
                              f"any; not {base_port!r:.40}")
    wanted = {name: base_port and base_port + offset for offset, name in enumerate(names)}
    kept = kept_ports(directory)
    if kept:
        _check_same_cluster(directory, kept, wanted)
    advice = ("stop the process on that port, which may be this cluster; a cluster's ports cannot change" if kept
              else "another --rpc-base-port; 0 picks free ports")
    ports = {name: reserve_port(name, port, held, advice) for name, port in (wanted | kept).items()}
    if ports != kept:
        directory.mkdir(parents=True, exist_ok=True)
        replace_file(str(directory / PORTS_FILE), json.dumps({"ports": ports}, indent=2).encode(), verbatim=True)
    return [LocalServer(name, directory / name, port, reserve_port(name, 0, held) if relayed else port,
                        reserve_port(name, 0, held) if web else None) for name, port in ports.items()]


def _check_same_cluster(directory: Path, kept: dict[str, int], wanted: dict[str, int]) -> None:
    if kept.keys() - wanted.keys() or count_of("master", kept) != count_of("master", wanted):
        raise InvalidArgument(f"this cluster has {count_of('master', kept)} master(s) and {count_of('tserver', kept)} "
                              "tablet server(s)", path=str(directory),
                              advice="the same number of masters, and at least as many tablet servers")
    if wanted["master-1"] not in (0, kept["master-1"]):
        raise InvalidArgument(f"this cluster's first port is {kept['master-1']}, and cannot change",
                              path=str(directory), advice="omitting --rpc-base-port")


def reserve_port(name: str, port: int, held: ExitStack, advice: str | None = None) -> int:
    """Reserve this port, or any free one for 0, until `held` is closed. Raises InvalidArgument if it is in use."""
    placeholder = held.enter_context(socket.socket())
    placeholder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        placeholder.bind((HOST, port))
    except OSError as error:
        raise InvalidArgument(f"{name} cannot listen on {HOST}:{port}: {error.strerror}", advice=advice) from None
    return int(placeholder.getsockname()[1])
