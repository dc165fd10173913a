"""Backups of a cluster's tables in the layout of Kudu's backup job, and copies that follow a table."""
