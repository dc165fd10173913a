"""The name, type, unit and level of each metric, which are those of Kudu 1.18.1, and our help text. Pure."""
from typing import Final, Literal, NamedTuple

Level = Literal["debug", "info", "warn"]
LEVELS: Final = ("debug", "info", "warn")


class Definition(NamedTuple):
    """One metric. Merged entities report the sum of their values, or with `merges_to_max` the highest."""

    type: str
    unit: str
    level: Level
    help: str
    merges_to_max: bool = False


def _counter(unit: str, level: Level, text: str) -> Definition:
    return Definition("counter", unit, level, text)


def _gauge(unit: str, level: Level, text: str, *, merges_to_max: bool = False) -> Definition:
    return Definition("gauge", unit, level, text, merges_to_max)


def _histogram(unit: str, level: Level, text: str) -> Definition:
    return Definition("histogram", unit, level, text)


class _Operation(NamedTuple):
    running: str
    duration: str
    unit: str
    level: Level
    plural: str


# By the scheduler's kind of operation.
MAINTENANCE: Final = {
    "flush_memrowset": _Operation("flush_mrs_running", "flush_mrs_duration", "milliseconds", "debug",
                                  "MemRowSet flushes"),
    "flush_deltas": _Operation("flush_dms_running", "flush_dms_duration", "milliseconds", "debug",
                               "DeltaMemStore flushes"),
    "merge": _Operation("compact_rs_running", "compact_rs_duration", "milliseconds", "debug", "rowset compactions"),
    "minor_delta": _Operation("delta_minor_compact_rs_running", "delta_minor_compact_rs_duration", "milliseconds",
                              "debug", "minor delta compactions"),
    "major_delta": _Operation("delta_major_compact_rs_running", "delta_major_compact_rs_duration", "seconds", "debug",
                              "major delta compactions"),
    "undo_gc": _Operation("undo_delta_block_gc_running", "undo_delta_block_gc_perform_duration", "milliseconds",
                          "debug", "deletions of expired UNDO delta blocks"),
    "rowset_gc": _Operation("deleted_rowset_gc_running", "deleted_rowset_gc_duration", "milliseconds", "debug",
                            "deletions of rowsets that have no live rows"),
    "log_gc": _Operation("log_gc_running", "log_gc_duration", "milliseconds", "info", "log GC runs"),
}
REPLICA_STATES: Final = ("initialized", "bootstrapping", "running", "failed", "stopping", "stopped")
# There is one such metric for each RPC method: handler_latency_kudu_tserver_TabletServerService_Write.
HANDLER_LATENCY: Final = "handler_latency_"

_SERVER: Final = {
    HANDLER_LATENCY: _histogram("microseconds", "info", "Time from reading an RPC of this method to responding."),
    "rpc_connections_accepted": _counter("connections", "info", "Number of inbound RPC connections accepted."),
    "rpcs_queue_overflow": _counter("requests", "warn", "Number of RPCs rejected because too many were in flight."),
    "rpcs_timed_out_in_queue": _counter("requests", "warn", "Number of RPCs that expired before they were handled."),
    "uptime": _gauge("microseconds", "info", "Time since the server started."),
    "cpu_utime": _counter("milliseconds", "info", "CPU time that the process has used in user mode."),
    "cpu_stime": _counter("milliseconds", "info", "CPU time that the process has used in the kernel."),
    "voluntary_context_switches": _counter("context switches", "info", "Number of times that a thread blocked."),
    "involuntary_context_switches": _counter("context switches", "info", "Number of times a thread was preempted."),
    "threads_running": _gauge("threads", "info", "Number of threads in the process."),
    "memory_usage": _gauge("bytes", "info", "Resident memory of the process that no file backs."),
    "generic_current_allocated_bytes": _gauge("bytes", "info", "The same as memory_usage."),
    "generic_heap_size": _gauge("bytes", "info", "Private writable memory that the process has mapped."),
    "hybrid_clock_timestamp": _gauge("microseconds", "info", "Current timestamp of the hybrid clock."),
    "block_cache_usage": _gauge("bytes", "info", "Memory used by the block cache."),
    "block_cache_lookups": _counter("blocks", "debug", "Number of block cache lookups."),
    "block_cache_hits": _counter("blocks", "debug", "Number of block cache lookups that hit."),
    "block_cache_misses": _counter("blocks", "debug", "Number of block cache lookups that missed."),
    "block_cache_hits_caching": _counter("blocks", "debug", "Number of hits of readers that cache their blocks."),
    "block_cache_misses_caching": _counter("blocks", "debug", "Number of misses of readers that cache their blocks."),
    "block_cache_inserts": _counter("blocks", "debug", "Number of blocks put into the block cache."),
    "block_cache_evictions": _counter("blocks", "debug", "Number of cached blocks dropped to make room for others."),
    "block_manager_total_bytes_read": _counter("bytes", "debug", "Bytes that the process has read from column files."),
    "block_manager_total_bytes_written": _counter("bytes", "debug", "Size of all data blocks written."),
    "block_manager_total_blocks_created": _counter("blocks", "debug", "Number of data blocks written."),
    "log_block_manager_blocks_under_management": _gauge("blocks", "info", "Number of live data blocks."),
    "log_block_manager_containers": _gauge("log block containers", "info", "Number of log block containers."),
    "file_cache_usage": _gauge("entries", "info", "Number of container files that are open for reading."),
    "data_dirs_failed": _gauge("data directories", "warn", "Number of data directories that have failed."),
    "data_dirs_full": _gauge("data directories", "warn", "Number of data directories that are down to their reserve."),
    "data_dirs_space_available_bytes": _gauge("bytes", "info", "Free space on the disks of the data directories."),
    "wal_dir_space_available_bytes": _gauge("bytes", "info", "Free space on the disk of the WAL directory."),
    "num_raft_leaders": _gauge("tablets", "info", "Number of replicas that are their tablet's leader."),
    **{f"tablets_num_{state}": _gauge("tablets", "warn" if state == "failed" else "info",
                                      f"Number of replicas in the state {state.upper()}.") for state in REPLICA_STATES},
    "active_scanners": _gauge("scanners", "info", "Number of open scanners."),
    "scanners_expired": _counter("scanners", "warn", "Number of scanners that were idle for --scanner_ttl_ms."),
    "scanner_duration": _histogram("microseconds", "info", "Time from opening a scanner to its end."),
    "cluster_replica_skew": _gauge("tablets", "warn", "The most replicas on a live tablet server, minus the fewest."),
}
_TABLET: Final = {
    "state": _gauge("state", "info", "State of the replica."),
    "live_row_count": _gauge("rows", "info", "Number of live rows in the replica."),
    "on_disk_size": _gauge("bytes", "info", "Size of the replica's rowsets and WAL."),
    "on_disk_data_size": _gauge("bytes", "info", "Size of the base data of the replica's columns."),
    "memrowset_size": _gauge("bytes", "info", "Memory used by the MemRowSet that takes inserts."),
    "num_rowsets_on_disk": _gauge("units", "info", "Number of the replica's rowsets on disk."),
    "average_diskrowset_height": _gauge("units", "info", "Average number of rowsets whose key ranges overlap."),
    "rows_inserted": _counter("rows", "info", "Number of successful INSERT operations."),
    "rows_upserted": _counter("rows", "info", "Number of successful UPSERT operations."),
    "rows_updated": _counter("rows", "info", "Number of successful UPDATE operations."),
    "rows_deleted": _counter("rows", "info", "Number of successful DELETE operations."),
    "upserts_as_updates": _counter("rows", "info", "Number of UPSERT operations whose row existed."),
    "insertions_failed_dup_key": _counter("rows", "debug", "Number of INSERT operations whose row existed."),
    **{f"{kind}_ignore_errors": _counter("rows", "debug", f"Number of errors that {kind.upper()}_IGNORE has ignored.")
       for kind in ("insert", "upsert", "update", "delete")},
    "leader_memory_pressure_rejections": _counter(
        "requests", "warn", "Number of writes rejected because the server was at its memory limit."),
    "follower_memory_pressure_rejections": _counter(
        "requests", "warn", "Number of times that a follower put off applying writes at the server's memory limit."),
    "transaction_memory_pressure_rejections": _counter(
        "transactions", "warn", "Number of writes rejected because too many of the tablet's were not yet committed."),
    "scans_started": _counter("scanners", "info", "Number of scans started."),
    "tablet_active_scanners": _gauge("scanners", "info", "Number of the replica's open scanners."),
    "scanner_rows_returned": _counter("rows", "info", "Number of rows that scans have returned or checksummed."),
    "scanner_cells_returned": _counter("cells", "debug", "Number of cells in the rows that scans have returned."),
    "scanner_bytes_returned": _counter("bytes", "debug", "Size of the rows that scans have returned."),
    "scanner_bytes_scanned_from_disk": _counter(
        "bytes", "debug", "Size of the blocks that scanners have read from files or from the block cache."),
    "raft_term": _gauge("units", "debug", "Current Raft term of the replica.", merges_to_max=True),
    "failed_elections_since_stable_leader": _gauge(
        "units", "warn", "Number of elections that the replica has lost since it last knew a leader.",
        merges_to_max=True),
    "ops_behind_leader": _gauge("operations", "warn", "Number of committed operations that the replica lacks."),
    "in_progress_ops": _gauge("operations", "debug", "Number of logged operations that are not yet committed."),
    "majority_done_ops": _gauge("operations", "debug", "On a leader, the committed operations that some peer lacks."),
    "all_transactions_inflight": _gauge("transactions", "debug", "Number of logged operations not yet applied."),
    "write_transactions_inflight": _gauge("transactions", "debug", "The same as all_transactions_inflight."),
    "op_prepare_queue_time": _histogram("microseconds", "info", "Time that a batch of writes waited to be logged."),
    "replication_duration": _histogram("microseconds", "debug", "Time until a majority had a batch of writes."),
    "log_bytes_logged": _counter("bytes", "debug", "Bytes written to the WAL."),
    "log_cache_size": _gauge("bytes", "debug", "Memory used by the log cache."),
    "log_append_latency": _histogram("microseconds", "info", "Time to write a group of batches to the WAL."),
    "log_sync_latency": _histogram("microseconds", "info", "Time of an fsync of the WAL."),
    "bytes_flushed": _counter("bytes", "debug", "Size of the rowsets that flushes and compactions have written."),
    "undo_delta_block_estimated_retained_bytes": _gauge("bytes", "debug", "Size of the expired UNDO delta blocks."),
    "undo_delta_block_gc_bytes_deleted": _counter("bytes", "debug", "Size of the UNDO delta blocks deleted."),
    **{one.running: _gauge("operations", one.level, f"Number of {one.plural} that are running.")
       for one in MAINTENANCE.values()},
    **{one.duration: _histogram(one.unit, one.level, f"Duration of {one.plural}.") for one in MAINTENANCE.values()},
}
_TABLE: Final = {
    "live_row_count": _gauge("rows", "info", "Number of live rows, as last reported by the tablets' leaders."),
    "on_disk_size": _gauge("bytes", "info", "Size on disk of the table's leader replicas."),
    "column_count": _gauge("units", "info", "Number of the table's columns."),
    "schema_version": _gauge("units", "info", "Version of the table's schema."),
}
# By the type of entity, and by name.
DEFINITIONS: Final = {
    kind: {**metrics, f"merged_entities_count_of_{kind}": _gauge("entries", "info", f"Number of {kind}s merged here.")}
    for kind, metrics in (("server", _SERVER), ("tablet", _TABLET), ("table", _TABLE))}


def definition_of(kind: str, name: str) -> Definition:
    """Return the definition of a metric of an entity of this type."""
    return DEFINITIONS[kind].get(name) or DEFINITIONS[kind][name[:len(HANDLER_LATENCY)]]
