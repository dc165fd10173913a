"""A tablet server's flags, with Kudu's names and defaults, and the options that they stand for. Pure."""
from dataclasses import fields
from typing import Final

from kudu_servers.base.common_flags import COMMON_FLAGS
from kudu_servers.base.flags import INT32, INT64, NOT_NEGATIVE, NOT_NEGATIVE_64, POSITIVE, Flag, Flags
from kudu_servers.base.replica_flags import REPLICA_FLAGS
from kudu_servers.tserver.scans import ScanOptions
from kudu_storage.fs.object_stores.paths import without_secrets

PORT: Final = 7050
MASTER_PORT: Final = 7051
_SCANS = ScanOptions()

FLAGS: Final = (
    Flag("tserver_master_addrs", f"127.0.0.1:{MASTER_PORT}",
         "Comma-separated host[:port] addresses of all masters. If empty, the server runs without a master."),
    Flag("machine_name", "",
         "Name of this server's machine, if it runs several tablet servers. The masters put at most one replica of a "
         "tablet on the servers that have the same name. Not a Kudu flag."),
    *COMMON_FLAGS,
    *REPLICA_FLAGS,
    Flag("log_archive_dir", "",
         "Directory, or s3://, gs:// or hdfs:// URL, to which each closed WAL segment is copied before log GC may "
         "delete it. The server writes into a subdirectory that has its UUID. Not a Kudu flag.",
         public_form=without_secrets),
    Flag("log_archive_timeout_sec", 60.0,
         "Seconds after which a WAL segment with entries is closed, so that it is archived. 0 means no bound. Not a "
         "Kudu flag."),
    Flag("heartbeat_interval_ms", 1000,
         "Interval between heartbeats to the masters, in milliseconds. Changes of tablets are reported sooner.",
         least=1, accepts=NOT_NEGATIVE, runtime=True),
    Flag("heartbeat_rpc_timeout_ms", 15_000, "Timeout of a heartbeat RPC to a master, in milliseconds.", least=1,
         runtime=True),
    Flag("update_tablet_stats_interval_ms", 5000,
         "Interval between updates of each tablet's live row count and on-disk size, in milliseconds.", least=1,
         accepts=NOT_NEGATIVE, runtime=True),
    Flag("num_tablets_to_open_simultaneously", 0,
         "Number of tablets that bootstrap in parallel at startup. 0 means one per CPU core, at least 2 and at most 8.",
         most=256, accepts=NOT_NEGATIVE),
    Flag("num_tablets_to_copy_simultaneously", 10, "Maximum number of concurrent tablet copies to this server.",
         least=1),
    Flag("tablet_copy_download_threads_nums_per_session", 4,
         "Number of files that one tablet copy downloads in parallel.", least=1, most=256, accepts=POSITIVE),
    Flag("tablet_copy_throttler_bytes_per_sec", 0,
         "Maximum rate of all tablet copies to this server together, in bytes per second. 0 means no limit.",
         most=INT64[1], accepts=INT64, runtime=True),
    Flag("tablet_copy_throttler_burst_factor", 1.0,
         "Factor by which tablet copies may exceed their maximum rate for 100 ms, after they have stayed below it.",
         accepts=INT64, runtime=True),
    Flag("tablet_copy_idle_timeout_sec", 600,
         "Seconds without an RPC after which a tablet copy session that reads from this server expires.", least=1,
         accepts=NOT_NEGATIVE_64, forceable=True),
    Flag("fs_target_data_dirs_per_tablet", 3,
         "Number of data directories across which a new replica's blocks are spread. 0 means all.", forceable=True),
    Flag("scanner_ttl_ms", _SCANS.scanner_ttl_ms, "Milliseconds after which an idle scanner expires.", least=1,
         accepts=NOT_NEGATIVE, runtime=True),
    Flag("scanner_default_batch_size_bytes", _SCANS.scanner_default_batch_size_bytes,
         "Size of a scan response in bytes, if the client requests no batch size.", least=1, accepts=NOT_NEGATIVE,
         runtime=True),
    Flag("scanner_max_batch_size_bytes", _SCANS.scanner_max_batch_size_bytes,
         "Largest scan batch size that a client may request, in bytes.", least=1, runtime=True),
    Flag("scanner_max_wait_ms", _SCANS.scanner_max_wait_ms,
         "Maximum time that a snapshot scan waits for the replica's safe time to reach its timestamp, in milliseconds.",
         accepts=INT32, runtime=True),
    Flag("scanner_batch_size_rows", _SCANS.scanner_batch_size_rows,
         "Minimum number of rows to which the client's batch size in bytes can limit a scan response. A response with "
         "wide rows can therefore be larger than requested.", least=1, runtime=True),
    Flag("scanner_gc_check_interval_us", _SCANS.scanner_gc_check_interval_us,
         "Interval between checks for expired scanners, in microseconds.", least=1, accepts=NOT_NEGATIVE,
         forceable=True),
    Flag("scanner_time_budget_ms", _SCANS.scanner_time_budget_ms,
         "Milliseconds after which a scan RPC responds with the rows that it has found so far. Not a Kudu flag.",
         runtime=True),
    Flag("scanner_max_count", _SCANS.scanner_max_count, "Maximum number of open scanners. Not a Kudu flag.", least=1,
         runtime=True),
    Flag("scanner_memory_limit_mb", _SCANS.scanner_memory_limit_mb,
         "Memory limit of all open scanners together, in MiB. Not a Kudu flag.", least=1, runtime=True),
    Flag("scanner_max_threads", _SCANS.scanner_max_threads,
         "Maximum number of threads that run scans. Not a Kudu flag.", least=1),
    Flag("scanner_inject_latency_on_each_batch_ms", 0,
         "For tests: milliseconds of delay for each batch of --scanner_batch_size_rows rows that a scan returns.",
         accepts=INT32, forceable=True),
    Flag("tserver_enforce_access_control", False,
         "Require an authorization token from a master for scans and writes. Default: on if a master has a policy.",
         protects=True, runtime=True),
    Flag("tserver_inject_invalid_authz_token_ratio", 0.0,
         "For tests: fraction of valid authorization tokens to reject.", forceable=True),
    Flag("ipki_private_key_password_cmd", "", sensitive=True),      # a master's; it looks like a misspelling here

    Flag("enable_txn_system_client_init", False, lacking="multi-row transactions"),
)


def scan_options(flags: Flags) -> ScanOptions:
    return ScanOptions(**{field.name: flags[field.name] for field in fields(ScanOptions) if field.name in flags.known})
