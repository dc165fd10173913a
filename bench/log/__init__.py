"""Benchmarks of the write-ahead log and its replay."""
