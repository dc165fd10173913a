"""Kudu's `server` entity: the process, RPCs, the block cache, disks, and replicas by state."""
import contextlib
import os
import resource
import socket
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path

from kudu_servers.base.generic import printable
from kudu_servers.base.server import ServerBase
from kudu_servers.pages.kudu_metrics.definitions import HANDLER_LATENCY, REPLICA_STATES
from kudu_servers.pages.kudu_metrics.entities import KuduEntity, Value
from kudu_servers.pages.replica_view import ReplicaView
from kudu_servers.pages.site import Site, paced
from kudu_storage._native.base import Durations
from kudu_storage.fs.files.space import disk_space
from kudu_storage.tablet.replica.replicated import MeteredBlockCache, bytes_read


def server_entity(site: Site, entity_id: str, cache: MeteredBlockCache, more: Mapping[str, Value]) -> KuduEntity:
    """Return the entity. `more` has the metrics that only one kind of server has."""
    base = site.base
    return KuduEntity("server", entity_id, {"hostname": printable(socket.gethostname()), "uuid": base.uuid}, {
        **_process_values(base), **site.ask(lambda: _loop_values(base)), **_disk_values(base), **_cache_values(cache),
        "block_manager_total_bytes_read": bytes_read(), **base.tenant.blocks.metrics(), **more})


def replica_counts(found: list[ReplicaView], uuid: str) -> dict[str, Value]:
    """Return a tablet server's numbers of replicas by state, and of leaders."""
    states = Counter(seen.state.lower() for seen in paced(found))
    return {**{f"tablets_num_{state}": states[state] for state in REPLICA_STATES},
            "num_raft_leaders": sum(seen.leader == uuid for seen in found)}


def _cache_values(cache: MeteredBlockCache) -> dict[str, int]:
    stats = cache.stats()
    return {"block_cache_usage": stats["bytes"], "block_cache_lookups": stats["hits"] + stats["misses"],
            "block_cache_evictions": stats["evicted"],
            **{f"block_cache_{name}": stats[name]
               for name in ("hits", "misses", "hits_caching", "misses_caching", "inserts")}}


def _disk_values(base: ServerBase) -> dict[str, int]:
    """Return the free space, and the numbers of failed and full data directories."""
    directories = base.tenant.directories
    healthy = [directory for directory in directories if directory.failure is None]
    return {"wal_dir_space_available_bytes": _free_bytes([base.roots.wal_root]),
            "data_dirs_space_available_bytes": _free_bytes(directory.path for directory in healthy),
            "data_dirs_failed": len(directories) - len(healthy),
            "data_dirs_full": sum(directory.is_full() for directory in healthy)}


def _free_bytes(paths: Iterable[Path]) -> int:
    """Sum the free space of the paths' file systems, each of them once."""
    by_device = {}
    for path in paths:
        with contextlib.suppress(OSError):
            by_device[os.stat(path).st_dev] = disk_space(path).free_bytes
    return sum(by_device.values())


def _process_values(base: ServerBase) -> dict[str, Value]:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    _, resident_bytes, shared_bytes, _, _, data_bytes, _ = (
        int(pages) * resource.getpagesize() for pages in Path("/proc/self/statm").read_text().split())
    return {"uptime": max(0, time.time_ns() // 1000 - base.endpoint.instance_seqno),
            "cpu_utime": int(usage.ru_utime * 1000), "cpu_stime": int(usage.ru_stime * 1000),
            "voluntary_context_switches": usage.ru_nvcsw, "involuntary_context_switches": usage.ru_nivcsw,
            "threads_running": len(os.listdir("/proc/self/task")), "generic_heap_size": data_bytes,
            **dict.fromkeys(("memory_usage", "generic_current_allocated_bytes"), resident_bytes - shared_bytes)}


def _loop_values(base: ServerBase) -> dict[str, Value]:
    """Copy what the event loop owns. As in Kudu, a method that was never called has an empty histogram."""
    values: dict[str, Value] = {"hybrid_clock_timestamp": base.clock.timestamp()}
    if (server := base.endpoint.server) is not None:
        values |= {"rpc_connections_accepted": server.accepted_count, "rpcs_queue_overflow": server.overflow_count,
                   "rpcs_timed_out_in_queue": server.expired_count}
    for name, service in base.endpoint.registry.by_name.items():
        if name.startswith("kudu."):
            for method in service.methods:
                log = base.traces.calls.methods.get((name, method))
                values[f"{HANDLER_LATENCY}{name.replace('.', '_')}_{method}"] = \
                    Durations() if log is None else log.durations.copy()
    return values
