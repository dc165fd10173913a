"""Online backups of a log. They read its files only, without locks or help from its writer.

docs/internals/backup.md has the protocol.
"""
