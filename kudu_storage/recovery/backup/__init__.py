"""Online backups of the tablets in a directory, which build on those of a log (wal/backup)."""
