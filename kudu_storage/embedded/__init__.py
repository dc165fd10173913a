"""`kudu_storage.Tablet`: creating, opening and bootstrapping a tablet that runs in this process without peers."""
lazy from kudu_storage.embedded.aio import AsyncScanner
lazy from kudu_storage.embedded.tablet import TableAlterer
lazy from kudu_storage.recovery.repair.api import RepairResult
lazy from kudu_storage.table.async_transaction import AsyncTransaction
lazy from kudu_storage.table.transaction import Transaction
lazy from kudu_storage.tablet.scans.scanner import Scanner
lazy from kudu_storage.tablet.scheduler import process_scheduler
lazy from kudu_storage.tablet.writes.session import Session

__all__ = ["AsyncScanner", "AsyncTransaction", "RepairResult", "Scanner", "Session", "TableAlterer", "Transaction",
           "process_scheduler"]
