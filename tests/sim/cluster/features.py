"""Which RPCs, feature flags and table properties the servers offer, and which of them the seeds use.

features.txt lists them all. A long search fails if it has not used one, unless its line gives the reason.
"""
import functools
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kudu_servers.master.rules.tables import _CONFIGS
from kudu_storage.client.admin.ranges.policy import CONFIRMED_TIME, STORED
from kudu_storage.rpc.connection import Call, ClientConnection
from kudu_storage.rpc.services import Service, ServiceRegistry
from kudu_storage.table.column_settings import TTL, VERSION_COLUMN
from sim.cluster import journal
from sim.cluster.invariants import after

USED = "seeds that use "
_PROPERTIES = (*_CONFIGS, *STORED, CONFIRMED_TIME, TTL, VERSION_COLUMN)


def install() -> None:
    start_call = ClientConnection.start_call

    def observed(connection: ClientConnection, method: Any, message: Any, on_done: Any, **options: Any) -> Call:
        for part in (method.name, *options.get("required_flags", ())):
            record_use(_name(method.service, part))
        for name in _PROPERTIES if method.name in ("CreateTable", "AlterTable") else ():
            if name.encode() in message:
                record_use(name)
        return start_call(connection, method, message, on_done, **options)

    ClientConnection.start_call = observed
    after(ServiceRegistry, "add", _record_service)


def _record_service(_: None, registry: ServiceRegistry, service: Service) -> None:
    journal.append("offered", [_name(service.name, part) for part in (*service.methods, *service.feature_flags)])


def _name(service: str, method_or_flag: str | int) -> str:
    part = method_or_flag if isinstance(method_or_flag, str) else f"feature_{method_or_flag:d}"
    return f"{service.rpartition('.')[2]}.{part}"


@functools.cache
def record_use(name: str) -> None:
    journal.append("used", name)


def offered() -> list[str]:
    return sorted({*_PROPERTIES, *(name for names in journal.records("offered") for name in names)})


def counted() -> Counter[str]:
    return Counter({USED + name for name in journal.records("used")})


def listed() -> dict[str, str]:
    """Each feature of features.txt, with the reason why no seed need use it, if there is one."""
    lines = Path(__file__).with_suffix(".txt").read_text().splitlines()
    return {name: reason.strip() for name, _, reason in (line.partition(" ") for line in lines) if name.strip("#")}


def missing(counts: Mapping[str, int]) -> list[str]:
    return [name for name, reason in listed().items() if not reason and not counts.get(USED + name)]
