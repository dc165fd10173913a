"""What a master's pages show of the cluster: its servers, its tablets' health, the first page and /dump-entities.

These modules run in a web thread, and are imported with master/pages.py at the first request.
"""
