"""Benchmarks of Raft, its transport and RPCs."""
