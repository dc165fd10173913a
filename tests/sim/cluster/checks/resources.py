"""An idle cluster returns the space of deleted data, and holds on to nothing that it no longer needs."""
import asyncio
import contextlib
import os
import random
import re
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from kudu_servers.master.server import Master
from kudu_storage._native.wal import _close_inherited_extents
from kudu_storage.common.protos import pb
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.files.layout import TEMPORARY_INFIX, segment_name
from kudu_storage.tablet.maintenance.delta_policy import GARBAGE_SHARE_MIN
from kudu_storage.tablet.replica.replicated.log_retention import REPLACED_OWNER, SCHEMA_OWNER
from kudu_storage.wal.archive.archiver import process_archiver
from kudu_storage.wal.manifest import MANIFEST_NAME
from kudu_storage.wal.reader import open_segment
from sim.cluster import journal
from sim.cluster.admin import flag_of, healing_time_s
from sim.cluster.checks.healing import cluster_heals, healed_census
from sim.cluster.cluster import Server
from sim.cluster.probes import probe
from sim.cluster.registry import check
from sim.cluster.run import Run, Violation
from sim.cluster.workloads.emptying import delete_all_rows, drop_all_tables
from sim.cluster.world import note

_IDLE_S = 4000          # longer than any timeout of a scanner, a session or a connection, and than any flush threshold
_SEGMENTS_MAX = 3       # the open one, and those with the last operation and its COMMIT
_PAGE_BYTES = 4096
_ALTER_SCHEMA_OP = 4
_KEPT = (".kudutmp.newsegmentahead", MANIFEST_NAME)     # An open log needs these.
_EVENTFD = "anon_inode:[eventfd]"       # also a simulated socket
_OTHER_EVENTFDS_MAX = 4                 # the listening socket, and those by which the thread pools wake the event loop
_PERMANENT_TASK_MODULES = ("process", "server", "space", "heartbeats", "clock_check", "catalog_manager",
                           "background_tasks", "load_history", "auto_ranges", "retention_clocks", "reloading")
_PERMANENT_THREAD = re.compile(r"MainThread|Thread-\d+ \((serve|_monitor)\)|(server|replicas|catalog)_\d"
                               r"|kudu-storage.(maintenance|apply|alter|scan)")
_SIMULATOR_THREAD = re.compile(r"MainThread|_reap|_supervise")


def _eventually_none(run: Run, find: Callable[[Server], Iterable[str]]) -> None:
    """`find` returns what is wrong with a server, each as the kind of violation, a newline and the details."""
    def problems() -> list[str]:
        found[:] = [f"{problem} on {server}" for server in run.cluster.servers for problem in find(server)]
        return found

    found: list[str] = []
    try:
        run.eventually("", problems, healing_time_s(run))
    except Violation:
        raise Violation("\n".join(found)) from None


@check(order=500)
def cluster_heals_after_idling(run: Run) -> None:
    """The time of the longest history is skipped. In some seeds all rows or all tables are deleted first."""
    delete = random.Random(f"delete {run.plan.seed}").choice((None, None, delete_all_rows, drop_all_tables))
    if delete is not None:
        delete(run)
    # Until the followers have applied the last writes, and the maintenance manager has begun to count their age.
    polling_s = flag_of(run, "tserver", "maintenance_manager_polling_interval_ms") / 1000
    time.sleep(2 * run.plan.settings.heartbeat_s + polling_s)
    ages_s = [age for server in run.cluster.servers for age in probe(server, _history_ages_s) or ()]
    seconds = _IDLE_S + max(ages_s, default=0)
    note(f"{seconds} s pass")
    run.world.skip_time(seconds)
    time.sleep(run.plan.settings.heartbeat_s)       # until the servers have noticed
    cluster_heals(run)


def _history_ages_s(server: Any) -> list[int]:
    return [_history_age_s(server, tablet) for tablet in server.manager.tablets()]


def _history_age_s(server: Any, tablet: Any) -> int:
    config = tablet.superblock.extra_config
    return config.history_max_age_sec if config.HasField("history_max_age_sec") else \
        server.flags["tablet_history_max_age_sec"]


# -- disk space --------------------------------------------------------------------------------------------------------
@check(order=510)
def disk_space_is_returned(run: Run) -> None:
    tablet_ids = list(healed_census(run).tablets)
    _eventually_none(run, lambda server: _probe_all(server, _wasted_space, tablet_ids))


def _probe_all(server: Server, function: Any, *arguments: object) -> list[str]:
    found = probe(server, function, *arguments)
    return ["a server stays down\nit does not run"] if found is None else found


def _wasted_space(server: Any, tablet_ids: list[str]) -> list[str]:
    tablets, base = server.manager.tablets(), server._base
    found = [f"{problem} in tablet {tablet.tablet_id}" for tablet in tablets if tablet.tablet_id in tablet_ids
             for problem in _wasted_in_tablet(server, tablet)]
    if logs := set(os.listdir(base.roots.wal_root / "wals")) - {tablet.tablet_id for tablet in tablets}:
        found.append(f"the log of a deleted replica is kept\n{sorted(logs)}")
    if temporaries := [one for one in base.roots.wal_root.rglob(f"*{TEMPORARY_INFIX}*") if one.name not in _KEPT]:
        found.append(f"temporary files are kept\n{temporaries}")
    blocks = base.tenant.blocks.live_blocks()
    needed = {reference.block_id for tablet in tablets for reference in live_references(tablet.superblock)}
    given_up = {block_id for ids in journal.records("undeleted") for block_id in ids}
    if orphans := blocks.keys() - needed - given_up:
        found.append(f"blocks that no replica needs are kept\n{sorted(orphans)}")
    containers = getattr(base.tenant.blocks, "_containers", {}).values()        # the file block manager has none
    used_bytes = sum(_written_bytes(container.data_path, container.next_offset) for container in containers)
    # As in Kudu, a restart leaves what a crash has wasted in a container if that is at most a tenth of its blocks.
    excess_bytes = sum(container.next_offset for container in containers) // 10
    sizes = [*blocks.values(), *(container.header.length for container in containers)]
    live_bytes = sum(-(-size // _PAGE_BYTES) * _PAGE_BYTES for size in sizes)
    if used_bytes > live_bytes + excess_bytes:
        found.append(f"the space of deleted blocks is not freed\n{used_bytes} bytes are used for {live_bytes}")
    return found


def _written_bytes(container: str, next_offset: int) -> int:
    """Its size without holes, up to the offset from which the next blocks overwrite it."""
    total = end = 0
    with contextlib.suppress(OSError), open(container, "rb", buffering=0) as file:
        while True:     # until ENXIO says that no data follows
            start = os.lseek(file.fileno(), end, os.SEEK_DATA)
            end = os.lseek(file.fileno(), start, os.SEEK_HOLE)
            total += max(0, min(end, next_offset) - start)
    return total


def _segments_for_replay(tablet: Any) -> int:
    """The number of segments from the newest one whose header has all schema changes of earlier segments.

    A follower that catches up begins segments before it applies what precedes them, and replay cannot start in those.
    Nor does the log begin between replaced operations and their replacements.
    """
    log = tablet.store.log
    changes = [(entry.index, pb.AlterSchemaRequestPB.FromString(bytes(entry)).schema_version)
               for entry in log.read() if entry.op_type == _ALTER_SCHEMA_OP]
    segments = log.segments()
    for count, facts in enumerate(reversed(segments), 1):
        last_index = max((older.last_index or 0 for older in segments[:-count]), default=0)
        if any(newer.first_index and newer.first_index <= last_index for newer in segments[-count:]):
            continue
        with open_segment(Path(log.path, segment_name(facts.sequence))) as segment:
            if facts.first_index and all(version <= segment.header.schema_version
                                         for index, version in changes if index < facts.first_index):
                return count
    return 0


def _wasted_in_tablet(server: Any, tablet: Any) -> Iterator[str]:
    log = tablet.store.log
    # Schema changes and replaced operations are kept until a later segment begins, which needs more writes.
    anchors = [anchor for anchor in log.anchors.holders()
               if anchor.index < tablet.rows.applied_index and anchor.owner not in (SCHEMA_OWNER, REPLACED_OWNER)]
    if isinstance(server, Master):      # it has written since the idle time, to record the elections that followed
        anchors = [anchor for anchor in anchors if anchor.kind != "store" or time.time() - anchor.since >= _IDLE_S]
    if not tablet.rows.view.memory[0].rows.row_count and len(log.segments()) == 1:      # a flush would free nothing
        anchors = [anchor for anchor in anchors if not anchor.owner.startswith("memrowset")]
    if anchors:
        yield f"a log anchor is never released\n{anchors}"
    elif len(segments := log.segments()) > _SEGMENTS_MAX and len(segments) > _segments_for_replay(tablet):
        yield f"log segments are not deleted\n{len(segments)} segments, retained by {log.gc_plan().blocked_by}"
    if orphans := tablet.store.metadata.message.orphaned_blocks:
        yield f"orphaned blocks stay listed\n{len(orphans)} blocks"
    if isinstance(server, Master) or _history_age_s(server, tablet) < 0:
        return
    compacts = server.flags["enable_rowset_compaction"] and not tablet.superblock.extra_config.disable_compaction
    stored = {rowset.id: rowset for rowset in tablet.superblock.rowsets}
    for flushed in tablet.rows.view.flushed:
        live = flushed.store.live
        # The policy rounds each column's share down, which matters in a small rowset.
        dead_count_max = 2 * GARBAGE_SHARE_MIN * live.row_count if compacts else live.row_count - 1
        if live.dead_count > max(dead_count_max, 0):
            yield f"deleted rows keep their space\n{live.dead_count} of the {live.row_count} of rowset {flushed.id}"
        elif flushed.id in stored and stored[flushed.id].undo_deltas:
            yield f"ancient history keeps its space\nUNDO deltas of rowset {flushed.id}"


# -- leaks -------------------------------------------------------------------------------------------------------------
@check(order=520)
def servers_leak_nothing(run: Run) -> None:
    _eventually_none(run, lambda server: [*_probe_all(server, _leaked_objects, len(run.cluster.masters)),
                                          *_leaked_descriptors(run, server)])


def _leaked_objects(server: Any, master_count: int) -> list[str]:
    heartbeats_max = 0 if isinstance(server, Master) else master_count
    codes = Counter(task.get_coro().cr_code for task in asyncio.all_tasks())
    tasks = [code.co_qualname for code, count in codes.items() if (module := Path(code.co_filename).stem)
             not in _PERMANENT_TASK_MODULES or count > (heartbeats_max if module == "heartbeats" else 1)]
    owner = server.catalog_manager if isinstance(server, Master) else server
    leaked = {"tasks": sorted(tasks), "threads": _leaked_threads(), "copy sessions": len(owner._source._sessions),
              "archived logs": max(len(process_archiver().logs()) - len(server.manager.tablets()), 0),
              "scanners": 0 if isinstance(server, Master) else len(server._scans._scanners)}
    return [f"a server leaks {kind}\n{found}" for kind, found in leaked.items() if found]


def _leaked_threads() -> list[str]:
    """Return their stacks. The threading module does not list all threads, and lists some that have ended."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    stacks = [" < ".join(frame.f_code.co_qualname for frame, _ in traceback.walk_stack(top))
              for ident, top in sys._current_frames().items() if not _PERMANENT_THREAD.match(names.get(ident, ""))]
    watchers = [stack for stack in stacks if "Archiver._watch" in stack]
    if watchers and process_archiver().logs():
        stacks.remove(watchers[0])
    return sorted(stacks)


def _leaked_descriptors(run: Run, server: Server) -> Iterator[str]:
    if (tablet_ids := probe(server, _tablet_ids)) is None:
        return
    counts, connection_count = Counter(server.process.descriptors().values()), server.host.connection_count
    if connection_count > 2 * (len(run.cluster.servers) - 1):
        yield f"a server leaks connections\n{connection_count} are open"
    if counts.pop(_EVENTFD, 0) > connection_count + len(tablet_ids) + _OTHER_EVENTFDS_MAX:
        yield "a server leaks sockets or eventfds\nmore are open than it has connections and logs"
    if files := [path for path in counts if path.endswith(" (deleted)")]:
        yield f"a server leaks deleted files\n{files}"
    elif files := [path for path, count in counts.items() if count > 2]:
        probe(server, _close_cached_segments)
        yield f"a server leaks open files\n{files}"


def _close_cached_segments(_: Any) -> None:
    """This bounded cache has a descriptor for each extent, and a segment with replaced operations has several."""
    _close_inherited_extents()


def _tablet_ids(server: Any) -> list[str]:
    return [tablet.tablet_id for tablet in server.manager.tablets()]


@check(order=530)
def closed_clients_leak_nothing(run: Run) -> None:
    """All clients live in the simulator's own process, which otherwise has only the threads that watch the servers."""
    def leaked() -> list[str]:
        threads = [thread.name for thread in threading.enumerate() if not _SIMULATOR_THREAD.search(thread.name)]
        descriptors = []
        for entry in os.scandir("/proc/self/fd"):
            with contextlib.suppress(FileNotFoundError):
                descriptors += [target] if (target := os.readlink(entry)).startswith(("anon_inode", "socket")) else []
        return threads + descriptors

    run.eventually("a closed client leaks threads or descriptors", leaked, 10)
