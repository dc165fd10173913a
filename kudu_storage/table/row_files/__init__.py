"""Reads CSV, JSON, Parquet and Arrow files as the rows of a table."""
