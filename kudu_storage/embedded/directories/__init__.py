"""Finds the tables in servers' directories, and picks the best replicas for SQL and scans."""
