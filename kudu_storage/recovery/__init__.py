"""Getting data back: backups, rebuilds from segments, repairs, and the repository that keeps backups and segments."""
