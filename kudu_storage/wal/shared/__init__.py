"""Logs with `shared=True`. Each process appends by itself, under a lock, and one of them syncs for all."""
