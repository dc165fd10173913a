"""A tablet server's reads: Scan, ScannerKeepAlive, Checksum and SplitKeyRange (docs/internals/tserver_scans.md)."""
from kudu_servers.tserver.scans.options import ScanOptions
from kudu_servers.tserver.scans.service import ScanService

__all__ = ["ScanOptions", "ScanService"]
