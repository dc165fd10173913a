"""Backups of a cluster's tables, in the layout of Kudu's backup job.

    backup_table(client.table("metrics"), "/backups")
    restore_table(client, "/backups", new_table_name="metrics_restored")
"""
from kudu_storage.client.backup.backing_up import Backup, backup_table, backup_tables
from kudu_storage.client.backup.continuing import backup_checkpoint
from kudu_storage.client.backup.restoring import restore_table

__all__ = ["Backup", "backup_checkpoint", "backup_table", "backup_tables", "restore_table"]
