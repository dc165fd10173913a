"""Benchmarks of an embedded tablet and its files."""
