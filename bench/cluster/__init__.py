"""Benchmarks of tablet servers, masters, the client and the command."""
