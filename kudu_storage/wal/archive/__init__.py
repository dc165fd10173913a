"""The archive of closed log segments. Only logs that have an archive import it."""
