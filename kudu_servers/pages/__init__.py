"""A server's pages, their JSON and its metrics, as an ASGI app (docs/monitoring.md). Needs the extra `pages`.

This package has the pages that all servers share. The tablet server and the master each add their own in a pages.py.
Servers import none of it before the first request.
"""
