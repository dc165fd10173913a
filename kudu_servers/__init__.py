"""Kudu's servers on kudu_storage and consensus: the tablet server, the master, their pages, and local clusters.

PYTEST_DONT_REWRITE keeps pytest from warning when a package that comes with a plugin was imported before it.
"""
