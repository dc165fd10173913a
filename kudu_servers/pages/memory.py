"""The memory page: the parts of a server's resident memory, its block cache, and each replica's share."""
import contextlib
from collections.abc import Sequence
from operator import itemgetter
from typing import Final

from kudu_servers.base.memory import pooled_bytes
from kudu_servers.base.process_memory import Usage, resident_bytes
from kudu_servers.pages.replica_view import ReplicaView
from kudu_servers.pages.site import Row, Sections, Site, paced
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage.common.limits import MIB
from kudu_storage.errors import TabletClosed
from kudu_storage.rpc.server import ServerConnection
from kudu_storage.tablet.stores.rows import TabletRows

_CHUNK_BYTES: Final = 2 * MIB       # of an arena


def memory_sections(site: Site, shared: Shared, replicas: Sequence[ReplicaView], scanner_bytes: int) -> Sections:
    rows: list[Row] = []
    untouched_bytes = 0
    for seen in paced(replicas):
        if seen.tablet is not None:
            log = seen.tablet.store.log.writer.state
            with contextlib.suppress(TabletClosed):
                untouched_bytes += _untouched_bytes(seen.tablet.rows)
            rows.append({**seen.names, "unflushed_bytes": seen.tablet.rows.memory_bytes,
                         "log_cache_bytes": log["cache_bytes"], "log_queue_bytes": log["queued_bytes"]})
    totals = {name: sum(row[name] for row in rows) for name in ("unflushed_bytes", "log_cache_bytes")}
    memory, scheduler, cache = site.base.memory, shared.scheduler, shared.cache.stats()
    buffers = {
        "Block cache": cache["bytes"], "Log caches": totals["log_cache_bytes"], "Scanners": scanner_bytes,
        "RPC buffers": sum(site.ask_each(lambda: _connections(site), lambda one: one.buffer_bytes)),
        "Buffers kept for reuse": pooled_bytes()}
    usage = None if memory.process is None else memory.process.usage()
    resident = resident_bytes() if usage is None else usage.resident
    parts = _parts(totals["unflushed_bytes"] - untouched_bytes, buffers, usage, resident)
    return {"process": {"resident_bytes": resident, "limit_bytes": memory.limit_bytes or None, **totals,
                        "unflushed_limit_bytes": scheduler.memory_budget_bytes, "takes_writes": scheduler.has_room},
            "parts": [{"part": name, "size_bytes": size} for name, size in parts.items()],
            "block_cache": {"used_bytes": cache.pop("bytes"), "limit_bytes": cache.pop("capacity_bytes"), **cache},
            "replicas": sorted(rows, key=itemgetter("unflushed_bytes"), reverse=True)}


def _parts(rows_bytes: int, buffers: dict[str, int], usage: Usage | None, resident: int) -> dict[str, int]:
    """Divide the resident memory into named parts. `buffers` are from malloc."""
    parts = {"Unflushed rows": rows_bytes, **buffers}
    if usage is None:
        return _within(resident, parts, [], "The program that runs the server")
    parts["Flushed rows that scans hold, and rows being replayed"] = max(0, usage.arenas - rows_bytes)
    exact = {"Spare chunks for rows": usage.spare, "Small Python objects": usage.objects, "Program code": usage.code}
    parts["Maintenance, open files and large objects"] = max(0, usage.arenas + usage.allocated - sum(parts.values()))
    return _within(resident, parts | exact, list(exact), "Free in malloc's heaps, and thread stacks")


def _within(resident: int, parts: dict[str, int], first: list[str], rest: str) -> dict[str, int]:
    """Make the parts add up. Memory that is allocated but untouched or swapped out is not resident, so the last parts
    may get less than their size. Those in `first` come before all others."""
    sizes = dict.fromkeys(parts, 0)
    for name in dict.fromkeys([*first, *parts]):
        sizes[name] = min(parts[name], resident)
        resident -= sizes[name]
    return sizes | {rest: resident}


def _untouched_bytes(rows: TabletRows) -> int:
    """A small MemRowSet counts with a whole chunk, of which only the used part is resident."""
    return sum(max(0, _CHUNK_BYTES - store.rows.content_bytes) for store in rows.view.memory
               if store.rows.row_count and store.rows.memory_bytes < 2 * _CHUNK_BYTES)


def _connections(site: Site) -> set[ServerConnection]:
    server = site.base.endpoint.server
    return set() if server is None else server.connections
