"""The options of a server's scans. Pure."""
from dataclasses import dataclass, fields

from kudu_storage.common.arguments import bounded
from kudu_storage.common.limits import MIB


@dataclass(frozen=True, slots=True)
class ScanOptions:
    """The options, named after the flags of `tserver run`. Raises InvalidArgument."""

    scanner_default_batch_size_bytes: int = MIB
    scanner_max_batch_size_bytes: int = 8 * MIB
    scanner_batch_size_rows: int = 128              # minimum rows sent, even if fewer bytes are requested
    scanner_max_wait_ms: int = 1000                 # for a snapshot to be complete
    scanner_ttl_ms: int = 60_000
    scanner_gc_check_interval_us: int = 5_000_000
    scanner_inject_latency_on_each_batch_ms: int = 0
    # Kudu has no flags for those below.
    scanner_time_budget_ms: int = 500               # then an RPC responds with the rows found so far
    scanner_max_count: int = 10_000
    scanner_memory_limit_mb: int = 2048
    scanner_max_threads: int = 20

    def __post_init__(self) -> None:
        for field in fields(self):
            bounded(getattr(self, field.name), f"--{field.name}", 0 if field.name.endswith("_ms") else 1, 2**31 - 1)
