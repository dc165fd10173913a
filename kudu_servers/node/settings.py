"""The arguments of a node, and the flags of its two servers that follow from them. Pure."""
import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields
from typing import Any, Final

from consensus.raft.configuration import VOTERS_MAX
from consensus.transport.addresses import check_callable, join_address, split_address
from kudu_servers.base.common_flags import SELF
from kudu_servers.base.flags import Flags
from kudu_servers.base.security_flags import mutual_tls_flags
from kudu_servers.master.rules.flags import FLAGS as MASTER_FLAGS
from kudu_servers.tserver.flags import FLAGS as TSERVER_FLAGS
from kudu_storage.common.arguments import bounded
from kudu_storage.common.limits import MIB
from kudu_storage.common.sizes import parse_bytes
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.fs.files.layout import NODE_MASTER, NODE_TSERVER
from kudu_storage.rpc.certificate_files import Tls, check_tls, server_options

DEFAULT_NAME: Final = "local"
MACHINE_PREFIX: Final = "node:"         # A node's tablet server registers with this and its name as --machine_name.
MEMORY_BYTES: Final = 512 * MIB
_MEMORY_BYTES_MIN: Final = 64 * MIB
_MASTER_MEMORY_BYTES: Final = 16 * MIB
_PORT_MAX: Final = 65534                # The master has the next one.
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9_.-]{0,199}")
_REPLICATION_FLAGS: Final = ("default_num_replicas", "min_num_replicas", "max_num_replicas")
_OWN_FLAGS: Final = frozenset({
    *_REPLICATION_FLAGS, "allow_unsafe_replication_factor", "catalog_manager_check_ts_count_for_create_table",
    "force_default_num_replicas", "fs_data_dirs", "fs_metadata_dir", "fs_wal_dir", "machine_name", "master_addresses",
    "master_addresses_are_seeds", "memory_limit_hard_bytes", "rpc_advertised_addresses", "rpc_bind_addresses",
    "tserver_master_addrs", "webserver_enabled", "webserver_port"})
# Only the process of `master run` or `tserver run` acts on these.
_PROCESS_FLAGS: Final = frozenset({"log_dir", "logtostderr", "minloglevel", "v"})


def check_name(name: object) -> None:
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise InvalidArgument(f"a node's name consists of lower-case letters, digits and _.-, not {name!r:.80}")


def checked_address(address: str) -> str:
    """Return a node's address in its usual spelling. Raises InvalidArgument."""
    host, port = split_address(address)
    check_callable(address, "a node")
    return join_address(host.lower(), bounded(port, "a node's port", 1, _PORT_MAX))


def master_address(address: str) -> str:
    host, port = split_address(address)
    return join_address(host, port + 1)


def node_address(master: str) -> str:
    host, port = split_address(master)
    return join_address(host.lower(), port - 1)


def replication_flags(member_count: int) -> dict[str, int]:
    """Each table has a replica on each node."""
    return dict.fromkeys(_REPLICATION_FLAGS, min(member_count, VOTERS_MAX))


@dataclass(frozen=True)
class Settings:
    """The arguments of Node.open(). Raises InvalidArgument or Unsupported."""

    me: str | None = None
    peers: Mapping[str, str] = field(default_factory=dict)
    listen: str | None = None
    tls: Tls | None = None
    insecure: bool = False
    memory_limit: int = MEMORY_BYTES
    web_port: int | None = None
    flags: Mapping[str, Any] = field(default_factory=dict)
    may_found: bool = True

    def __post_init__(self) -> None:
        for name in ("peers", "flags"):
            if getattr(self, name) is None:
                object.__setattr__(self, name, {})
        if not isinstance(self.peers, Mapping) or not isinstance(self.flags, Mapping):
            raise WrongType("peers and flags must be dicts", advice='peers={"a": "host1:7050", "b": "host2:7050"}')
        object.__setattr__(self, "peers", {name: checked_address(address) for name, address in self.peers.items()})
        self._check_peers()
        check_tls(self.tls)
        if self.tls is not None:
            self.tls.check_member()
        memory_bytes = bounded(parse_bytes(self.memory_limit), "memory_limit", _MEMORY_BYTES_MIN)
        object.__setattr__(self, "memory_limit", memory_bytes)
        if self.web_port is not None:
            bounded(self.web_port, "web_port", 1, _PORT_MAX)
        self._check_flags()
        self.bind_address(self.address or "127.0.0.1:7050")

    def _check_peers(self) -> None:
        for name in [*self.peers, *filter(None, [self.me])]:
            check_name(name)
        if self.peers and self.me not in self.peers:
            raise InvalidArgument(f"me must be one of the names in peers ({', '.join(self.peers)}), not {self.me!r}")
        if len(self.peers) > VOTERS_MAX:
            raise InvalidArgument(f"a group has at most {VOTERS_MAX} nodes, but peers has {len(self.peers)}")
        used = [*self.peers.values(), *map(master_address, self.peers.values())]
        if len(set(used)) < len(used):
            raise InvalidArgument("two nodes in peers would use the same port, since each also uses the next one",
                                  advice="ports such as 7050, 7060 and 7070")

    def _check_flags(self) -> None:
        for name in sorted((_OWN_FLAGS | _PROCESS_FLAGS) & self.flags.keys()):
            raise InvalidArgument(f"a node does not take the flag {name}", advice="the arguments of Node.open()")
        Flags([*MASTER_FLAGS, *TSERVER_FLAGS], values=self.flags)

    @property
    def address(self) -> str | None:
        """The node's own address, if it was given."""
        return self.peers.get(self.me or "")

    def bind_address(self, address: str) -> str:
        """Return where a node with this address listens. Raises InvalidArgument if that is not safe."""
        host, port = split_address(address)
        if self.listen is not None:
            has_port = re.search(r"(^[^:]*|\]):\d+$", self.listen)
            host, port = split_address(self.listen) if has_port else (self.listen.strip("[]"), port)
        server_options(self.tls, self.insecure).check_host(host)
        return join_address(*split_address(join_address(host, port)))

    def master_flags(self, directory: str, address: str, members: Iterable[str]) -> dict[str, Any]:
        seeds = list(dict.fromkeys([*self.peers.values(), *members]))
        return {"block_cache_capacity_mb": 4, "global_log_cache_size_limit_mb": 4, **self._common(MASTER_FLAGS),
                **self._addresses(master_address(address), master_address(self.bind_address(address)), 1),
                "fs_wal_dir": os.path.join(directory, NODE_MASTER), "memory_limit_hard_bytes": _MASTER_MEMORY_BYTES,
                "master_addresses": list(map(master_address, seeds)), "master_addresses_are_seeds": True,
                "allow_unsafe_replication_factor": True, "catalog_manager_check_ts_count_for_create_table": False,
                "force_default_num_replicas": True, **replication_flags(len(seeds) or 1)}

    def tserver_flags(self, directory: str, name: str, address: str, members: Iterable[str]) -> dict[str, Any]:
        share_mb = self.memory_limit // 16 // MIB
        return {"global_log_cache_size_limit_mb": share_mb, "scanner_memory_limit_mb": 2 * share_mb,
                **self._common(TSERVER_FLAGS), **self._addresses(address, self.bind_address(address), 0),
                "fs_wal_dir": os.path.join(directory, NODE_TSERVER), "machine_name": MACHINE_PREFIX + name,
                "memory_limit_hard_bytes": self.memory_limit - 3 * share_mb * MIB - _MASTER_MEMORY_BYTES,
                "tserver_master_addrs": list(map(master_address, dict.fromkeys([address, *members])))}

    def _common(self, known: Iterable[Any]) -> dict[str, Any]:
        given = {flag.name: self.flags[flag.name] for flag in known if flag.name in self.flags}
        private = {"trusted_subnets": SELF} if server_options(self.tls, self.insecure).is_private else {}
        return {**private, **given, **(mutual_tls_flags(self.tls) if self.tls else {})}

    def _addresses(self, advertised: str, bound: str, web_offset: int) -> dict[str, Any]:
        web = {} if self.web_port is None else {"webserver_port": self.web_port + web_offset}
        return {"rpc_advertised_addresses": advertised, "rpc_bind_addresses": bound, "webserver_enabled": bool(web),
                **web}

    def to_json(self) -> dict[str, Any]:
        values = {one.name: getattr(self, one.name) for one in fields(self)}
        flags = {name: os.fspath(value) if isinstance(value, os.PathLike) else value
                 for name, value in self.flags.items()}
        return {**values, "tls": None if self.tls is None else self.tls.arguments, "flags": flags}

    @classmethod
    def from_json(cls, values: Mapping[str, Any], **overrides: Any) -> Settings:
        known = {one.name: values[one.name] for one in fields(cls) if one.name in values}
        if known.get("tls") and "tls" not in overrides:
            known["tls"] = Tls(**known["tls"])
        return cls(**{**known, **overrides})
