"""Tablets that several processes open with `shared=True`: one process owns the files and serves the others."""
