"""All reading of a tablet server: Scan, ScannerKeepAlive, Checksum, SplitKeyRange (docs/internals/tserver_scans.md)."""
from consensus.tserver.scans.options import ScanOptions
from consensus.tserver.scans.service import ScanService

__all__ = ["ScanOptions", "ScanService"]
