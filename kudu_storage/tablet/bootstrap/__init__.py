"""Kudu's tablet bootstrap: recovers a replica's rows from its rowsets and log. See docs/internals/replay.md."""
