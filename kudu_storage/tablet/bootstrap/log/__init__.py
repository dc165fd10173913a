"""Turns a log into rows: its segments, its schemas, and the native loop over its entries."""
