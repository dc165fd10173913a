"""Online backups of embedded logs and of the tablets in a directory. Opens files, never sockets.

A backup reads the source's files only, without locks or help from their writer. docs/internals/backup.md has the
protocol.
"""
