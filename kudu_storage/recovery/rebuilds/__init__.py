"""Writes a new log or tablet from segments and a backup. See docs/internals/replay.md."""
