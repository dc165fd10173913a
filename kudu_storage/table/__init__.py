"""Types shared by embedded tablets and the client: operations, predicates, scan results and row errors. No files."""
lazy from kudu_storage.table.atomic_batch import AtomicBatch
lazy from kudu_storage.table.protocols import (
           AsyncScannerProtocol,
           BatchProtocol,
           RowErrorProtocol,
           ScannerProtocol,
           SessionProtocol,
)
lazy from kudu_storage.table.result import ScanResult
lazy from kudu_storage.table.sql.connection import SqlConnection

__all__ = ["AsyncScannerProtocol", "AtomicBatch", "BatchProtocol", "RowErrorProtocol", "ScanResult", "ScannerProtocol",
           "SessionProtocol", "SqlConnection"]
