"""Benchmarks of `Node`."""
