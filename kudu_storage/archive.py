"""A repository: the dated backups and the archived segments of embedded logs and tablets, in a directory or at a URL.

Each function is also a command of `kudu-storage archive`. docs/formats/repository.md has the layout and the protocols.
"""
from kudu_storage.recovery.repository.backing_up import BackupReport, backup
from kudu_storage.recovery.repository.checking import CheckReport, check
from kudu_storage.recovery.repository.choosing import choose
from kudu_storage.recovery.repository.deleting import delete
from kudu_storage.recovery.repository.expiry import ExpiryReport, expire
from kudu_storage.recovery.repository.listing import BackupInfo, BranchInfo, LogInfo, Span, list_backups
from kudu_storage.recovery.repository.restoring import RestoreReport, restore

__all__ = ["BackupInfo", "BackupReport", "BranchInfo", "CheckReport", "ExpiryReport", "LogInfo", "RestoreReport",
           "Span", "backup", "check", "choose", "delete", "expire", "list_backups", "restore"]
