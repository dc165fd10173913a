"""A tablet server's flags, with Kudu's names and defaults, and the options that they stand for. Pure."""
from __future__ import annotations

from dataclasses import fields, replace
from typing import Final

from consensus.raft.timing import MS, TABLET_TIMING
from consensus.server.common_flags import COMMON_FLAGS
from consensus.server.flags import Flag, Flags
from consensus.tablet.shared import TabletOptions
from consensus.tserver.scans import ScanOptions
from kudu_storage.common.limits import CELL_BYTES_MAX, MIB
from kudu_storage.tablet.history import HISTORY_SECONDS_DEFAULT
from kudu_storage.tablet.limits import KEY_BYTES_STORED_MAX, RowLimits

PORT: Final = 7050
MASTER_PORT: Final = 7051
_ROWS, _SCANS = RowLimits(), ScanOptions()

FLAGS: Final = (
    Flag("tserver_master_addrs", f"127.0.0.1:{MASTER_PORT}", "All masters: host[:port], with commas. Empty: none."),
    *COMMON_FLAGS,
    Flag("enable_maintenance_manager", True, "Flush, compact, and collect logs."),
    Flag("heartbeat_interval_ms", 1000, "Between heartbeats to masters while nothing changes.", least=1, runtime=True),
    Flag("heartbeat_rpc_timeout_ms", 15_000, "For a master's answer.", least=1, runtime=True),
    Flag("update_tablet_stats_interval_ms", 5000, "Between counts of rows and bytes.", least=1, runtime=True),
    Flag("num_tablets_to_open_simultaneously", 0, "At the start. 0: one a core, from 2 to 8.", most=256),
    Flag("num_tablets_to_copy_simultaneously", 10, "To this server.", least=1),
    Flag("tablet_copy_download_threads_nums_per_session", 4, "Files of a copy fetched at a time.", least=1, most=256),
    Flag("tablet_copy_idle_timeout_sec", 600, "A copy from this server is given up after this silence.", least=1),
    Flag("fs_target_data_dirs_per_tablet", 3, "Data folders of a new tablet. 0: all."),
    Flag("log_force_fsync_all", False, "Sync the log before a write is acknowledged."),
    Flag("log_segment_size_mb", 8, "Of a log's files.", least=1, most=1024),
    Flag("log_compression_codec", "lz4", "lz4, snappy, zlib or no_compression.",
         choices=("lz4", "snappy", "zlib", "no_compression", "none")),
    Flag("log_cache_size_limit_mb", 16, "Of each tablet's recent operations in memory.", least=1, most=1024),
    Flag("log_max_segments_to_retain", 80, "Of each log, for replicas that lag.", least=1),
    Flag("raft_heartbeat_interval_ms", 500, "Between a leader's heartbeats.", least=1),
    Flag("leader_failure_max_missed_heartbeat_periods", 3.0, "Missed heartbeats before an election.", least=1),
    Flag("follower_unavailable_considered_failed_sec", 300, "A silent follower is replaced after this time.", least=1),
    Flag("tablet_history_max_age_sec", HISTORY_SECONDS_DEFAULT, "How far back snapshots can be read."),
    Flag("max_cell_size_bytes", _ROWS.cell_bytes, "Of a value.", least=1, most=CELL_BYTES_MAX),
    Flag("max_encoded_key_size_bytes", _ROWS.key_bytes, "Of a key.", least=1, most=KEY_BYTES_STORED_MAX),
    Flag("scanner_ttl_ms", _SCANS.scanner_ttl_ms, "A scanner that is not used ends after this time.", least=1),
    Flag("scanner_default_batch_size_bytes", _SCANS.scanner_default_batch_size_bytes, "Of a scan's answer.", least=1),
    Flag("scanner_max_batch_size_bytes", _SCANS.scanner_max_batch_size_bytes, "That a client may ask for.", least=1),
    Flag("scanner_max_wait_ms", _SCANS.scanner_max_wait_ms, "For a replica to reach a scan's snapshot."),
    Flag("scanner_batch_size_rows", _SCANS.scanner_batch_size_rows, "Rows that an answer has at least.", least=1),
    Flag("scanner_gc_check_interval_us", _SCANS.scanner_gc_check_interval_us, "Between looks for unused scanners.",
         least=1),
    Flag("scanner_time_budget_ms", _SCANS.scanner_time_budget_ms, "A scan answers after this time. Not Kudu's."),
    Flag("scanner_max_count", _SCANS.scanner_max_count, "Open scanners. Not Kudu's.", least=1),
    Flag("scanner_memory_limit_mb", _SCANS.scanner_memory_limit_mb, "Of all scanners. Not Kudu's.", least=1),
    Flag("scanner_max_threads", _SCANS.scanner_max_threads, "Threads that scan. Not Kudu's.", least=1),

    Flag("tserver_enforce_access_control", False, lacking="authorization tokens"),
    Flag("enable_txn_system_client_init", False, lacking="multi-row transactions"),
)


def tablet_options(flags: Flags) -> TabletOptions:
    heartbeat_us = flags["raft_heartbeat_interval_ms"] * MS
    return TabletOptions(
        log={"durability": "fsync" if flags["log_force_fsync_all"] else "os",
             "segment_size": flags["log_segment_size_mb"] * MIB, "cache_size": flags["log_cache_size_limit_mb"] * MIB,
             "compression": flags["log_compression_codec"].replace("no_compression", "none")},
        timing=replace(TABLET_TIMING, heartbeat_us=heartbeat_us,
                       election_timeout_us=int(heartbeat_us * flags["leader_failure_max_missed_heartbeat_periods"]),
                       follower_failed_us=flags["follower_unavailable_considered_failed_sec"] * 1000 * MS),
        history_seconds=flags["tablet_history_max_age_sec"],
        limits=RowLimits(flags["max_cell_size_bytes"], flags["max_encoded_key_size_bytes"]),
        retained_segments_max=flags["log_max_segments_to_retain"], maintenance=flags["enable_maintenance_manager"])


def scan_options(flags: Flags) -> ScanOptions:
    return ScanOptions(**{field.name: flags[field.name] for field in fields(ScanOptions) if field.name in flags.known})
