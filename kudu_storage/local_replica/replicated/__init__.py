"""The storage of a replicated tablet: bootstrap, applying committed operations, maintenance. No sockets, no loop.

kudu_servers.tablet_replica is the other half, and imports the native parts from here.
"""
from kudu_storage._native.applying.log_follower import Applied
from kudu_storage._native.applying.proposals import Proposal, append_proposals
from kudu_storage._native.applying.write_results import STALE, request_key, timestamp_of
from kudu_storage._native.cfile.block_cache import BlockCache
from kudu_storage._native.cfile.reader import MeteredBlockCache, bytes_read
from kudu_storage._native.rows.layout import Projection

__all__ = ["STALE", "Applied", "BlockCache", "MeteredBlockCache", "Projection", "Proposal", "append_proposals",
           "bytes_read", "request_key", "timestamp_of"]
