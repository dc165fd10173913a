"""The storage of a replicated tablet: bootstrap, applying committed operations, maintenance. No sockets, no loop.

kudu_servers.tablet_replica is the other half, and imports the native parts from here.
"""
from kudu_storage._native.rows import Projection
from kudu_storage._native.stores import BlockCache, MeteredBlockCache, bytes_read
from kudu_storage._native.tablet import STALE, Applied, Proposal, append_proposals, request_key, timestamp_of

__all__ = ["STALE", "Applied", "BlockCache", "MeteredBlockCache", "Projection", "Proposal", "append_proposals",
           "bytes_read", "request_key", "timestamp_of"]
