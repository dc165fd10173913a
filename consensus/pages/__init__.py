"""A server's pages, their JSON and its metrics, as an ASGI app (docs/monitoring.md). Needs the extra `pages`.

Here is what all servers show, and how. A tablet server and a master add their own in a pages.py each. Servers import
none of it before the first request.
"""
