"""The flags of replicated tablets, on tablet servers and masters alike, and the options that they stand for. Pure."""
from dataclasses import replace
from typing import Final

from consensus.raft.timing import MS, TABLET_TIMING
from kudu_servers.base.flags import INT32, INT64, NOT_NEGATIVE, POSITIVE, Flag, Flags
from kudu_servers.tablet_replica.shared import TabletOptions
from kudu_servers.tablet_replica.slow_log import SyncLatency
from kudu_storage.common.limits import CELL_BYTES_MAX, MIB, SCRUB_BYTES_PER_S
from kudu_storage.errors import InvalidArgument
from kudu_storage.tablet.stores.history import HISTORY_SECONDS_DEFAULT
from kudu_storage.tablet.stores.limits import KEY_BYTES_STORED_MAX, RowLimits
from kudu_storage.wal.scrub_options import ScrubOptions

_ROWS = RowLimits()

REPLICA_FLAGS: Final = (
    Flag("log_force_fsync_all", True,
         "Fsync the WAL before acknowledging a write. If false, as is Kudu's default, a power loss can lose "
         "acknowledged writes."),
    Flag("log_segment_size_mb", 8, "Size at which the WAL rolls over to a new segment, in MiB.", least=1, most=1024,
         accepts=NOT_NEGATIVE),
    Flag("log_compression_codec", "lz4", "Compression codec of the WAL: lz4, snappy, zlib or no_compression.",
         choices=("lz4", "snappy", "zlib", "no_compression", "none")),
    Flag("log_zero_ahead", True,
         "Write zeros ahead of small WAL appends. That makes them and their syncs cheaper on ext4, but can double the "
         "bytes that the disk writes."),
    Flag("log_cache_size_limit_mb", 16,
         "Size limit of each tablet's log cache, which keeps recent operations in memory for replication, in MiB.",
         least=1, most=1024, accepts=NOT_NEGATIVE),
    Flag("global_log_cache_size_limit_mb", 1024,
         "Size limit of the log caches of all tablets together, in MiB. It is capped at a sixteenth of the process's "
         "memory limit.", least=1, accepts=NOT_NEGATIVE),
    Flag("log_max_segments_to_retain", 80,
         "Maximum number of WAL segments that a tablet retains so that lagging peers can catch up.", least=1,
         accepts=INT32, runtime=True),
    Flag("raft_heartbeat_interval_ms", 500,
         "Interval between a Raft leader's heartbeats to its followers, in milliseconds.", least=1, forceable=True),
    Flag("leader_failure_max_missed_heartbeat_periods", 3.0,
         "Number of heartbeat periods without contact from the leader after which a follower starts an election.",
         least=1, accepts=NOT_NEGATIVE, forceable=True),
    Flag("follower_unavailable_considered_failed_sec", 300,
         "Seconds after which a leader reports an unreachable follower as failed, so that it is evicted and "
         "re-replicated.", least=1, accepts=NOT_NEGATIVE, runtime=True),
    Flag("tablet_history_max_age_sec", HISTORY_SECONDS_DEFAULT,
         "Seconds of history to retain for snapshot scans, in tables without a setting of their own. -1 retains all "
         "history.", least=INT32[0], runtime=True),
    Flag("max_cell_size_bytes", _ROWS.cell_bytes, "Maximum size of a cell's value, in bytes.", least=1,
         most=CELL_BYTES_MAX, accepts=POSITIVE),
    Flag("max_encoded_key_size_bytes", _ROWS.key_bytes, "Maximum size of a row's encoded primary key, in bytes.",
         least=1, most=KEY_BYTES_STORED_MAX, accepts=POSITIVE),
    Flag("scrub_interval_sec", 0.0,
         "Seconds between two passes of the scrub, which verifies each replica's blocks and closed WAL segments on the "
         "disk. 0 disables it; a week is 604800. Not a Kudu flag."),
    Flag("scrub_bytes_per_sec", SCRUB_BYTES_PER_S,
         "Bytes per second that the scrub reads, over all replicas. Not a Kudu flag.", least=1, most=INT64[1]),
    Flag("log_inject_latency", False, "For tests: add a random latency to each sync of the WAL, and so to each write.",
         runtime=True),
    Flag("log_inject_latency_ms_mean", 100, "Mean of the latency that --log_inject_latency adds, in milliseconds.",
         runtime=True),
    Flag("log_inject_latency_ms_stddev", 100,
         "Standard deviation of the latency that --log_inject_latency adds, in milliseconds.", runtime=True),
)


def scrub_options(flags: Flags) -> ScrubOptions | None:
    """Return None if the server has no scrub. Raises InvalidArgument."""
    if flags["scrub_interval_sec"]:
        return ScrubOptions(flags["scrub_interval_sec"], flags["scrub_bytes_per_sec"])
    if flags["scrub_bytes_per_sec"] != SCRUB_BYTES_PER_S:
        raise InvalidArgument("--scrub_bytes_per_sec has no effect without --scrub_interval_sec")
    return None


def tablet_options(flags: Flags) -> TabletOptions:
    heartbeat_us = flags["raft_heartbeat_interval_ms"] * MS
    latency = SyncLatency(flags["log_inject_latency_ms_mean"] / 1000, flags["log_inject_latency_ms_stddev"] / 1000)
    return TabletOptions(
        injected_log_latency=latency if flags["log_inject_latency"] else None,
        log={"durability": "fsync" if flags["log_force_fsync_all"] else "os", "zero_ahead": flags["log_zero_ahead"],
             "segment_size": flags["log_segment_size_mb"] * MIB, "cache_size": flags["log_cache_size_limit_mb"] * MIB,
             "compression": flags["log_compression_codec"].replace("no_compression", "none")},
        timing=replace(TABLET_TIMING, heartbeat_us=heartbeat_us,
                       election_timeout_us=int(heartbeat_us * flags["leader_failure_max_missed_heartbeat_periods"]),
                       follower_failed_us=flags["follower_unavailable_considered_failed_sec"] * 1000 * MS),
        log_cache_bytes=flags["global_log_cache_size_limit_mb"] * MIB,
        history_seconds=flags["tablet_history_max_age_sec"],
        limits=RowLimits(flags["max_cell_size_bytes"], flags["max_encoded_key_size_bytes"]),
        retained_segments_max=flags["log_max_segments_to_retain"], frame_bytes_max=flags["rpc_max_message_size"])
