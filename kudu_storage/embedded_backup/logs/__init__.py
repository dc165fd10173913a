"""The backup of a log, and the parts that backups of tablets share with it. Does blocking I/O."""
