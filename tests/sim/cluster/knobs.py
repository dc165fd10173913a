"""Thresholds of the product that no flag makes small enough, so that what is rare in production is common in a seed.

This is FoundationDB's BUGGIFY from outside the product. A knob changes only how work is divided, never a result.
"""
import functools
import random
from collections.abc import Callable, Mapping
from dataclasses import replace

from consensus.member import catch_up, driver
from consensus.transport import peers
from kudu_servers.base import replica_flags
from kudu_servers.tablet_copy import service as copy_service
from kudu_servers.tablet_copy.remote import Patience
from kudu_servers.tablet_replica import decider, machine, proposer
from kudu_servers.tserver import server
from kudu_storage.client import arrow_writes, batcher
from kudu_storage.client.cluster import tablets
from kudu_storage.common.limits import KIB
from kudu_storage.tablet.maintenance import operations
from kudu_storage.tablet.replica.copy import copied_files
from kudu_storage.tablet.replica.replicated import recovery

_Turn = Callable[[int], None]
_KNOBS: dict[str, tuple[_Turn, tuple[int, ...]]] = {}


def draw_knobs(rng: random.Random, share: float) -> dict[str, int]:
    return {name: rng.choice(values) for name, (_, values) in _KNOBS.items() if rng.random() < share}


def turn(knobs: Mapping[str, int]) -> None:
    """Call it before the first server is forked."""
    for name, value in knobs.items():
        _KNOBS[name][0](value)


def _knob(*values: int) -> Callable[[_Turn], None]:
    return lambda function: _KNOBS.__setitem__(function.__name__, (function, values))


def _assign(owner: object, name: str, value: object) -> None:
    getattr(owner, name)        # raises if the product no longer has it
    setattr(owner, name, value)


@_knob(16 * KIB, 16 * KIB, 128 * KIB)
def log_unit_bytes(value: int) -> None:
    """The unit of the flags for the sizes of log segments and log caches."""
    _assign(replica_flags, "MIB", value)


@_knob(0)
def uses_fast_path(value: int) -> None:
    """Without the fast path, every batch is a step of the Raft core, after which its invariants are checked."""
    _assign(replica_flags, "TABLET_TIMING", replace(replica_flags.TABLET_TIMING, express_lane=bool(value)))


@_knob(1, 4 * KIB)
def catch_up_request_bytes(value: int) -> None:
    _assign(driver, "REQUEST_BYTES_MAX", value)
    _assign(catch_up, "REQUEST_BYTES_MIN", value)


@_knob(1, 64 * KIB)
def rowset_bytes_max(value: int) -> None:
    """The compaction policy follows it too. Otherwise it would merge the small rowsets again and again."""
    usual = operations.work_sizes
    _assign(operations, "work_sizes", lambda *given: usual(*given)._replace(rowset_bytes_max=value))


@_knob(2, 7)
def write_rows_max(value: int) -> None:
    """A frame or a session's buffer then becomes several batches, which must keep their order."""
    for module in (arrow_writes, batcher):
        _assign(module, "WRITE_ROWS_MAX", value)


def _constant(knob: str, module: object, name: str, *values: int) -> None:
    _KNOBS[knob] = functools.partial(_assign, module, name), values


_constant("usage_report_bytes", machine, "REPORT_EVERY_BYTES_MIN", 1)
_constant("tablet_copy_commit_bytes", copied_files, "_COMMIT_BYTES", 1)
_constant("tablet_copy_superblock_bytes", copy_service, "_SUPERBLOCK_BYTES", 1)
_constant("tablet_copy_sessions", server, "_SESSIONS_MAX", 1)
_constant("bootstrap_pending_bytes", recovery, "PENDING_BYTES_MAX", 1)
_constant("undecided_bytes", decider, "QUEUED_BYTES_MAX", 200)
_constant("decided_writes", decider, "ROUND_WRITES_MAX", 1, 2)
_constant("decided_on_loop_bytes", decider, "SHORT_BYTES_MAX", 0)
_constant("held_write_bytes", proposer, "HELD_BYTES_MAX", 0)
_constant("early_request_bytes", peers, "EARLY_BYTES_MAX", 1)
_constant("location_page_size", tablets, "_PAGE", 2)


@_knob(4 * KIB)
def tablet_copy_chunk_bytes(value: int) -> None:
    _assign(server, "CopyOptions", functools.partial(server.CopyOptions, piece_bytes=value))


@_knob(1)
def tablet_copy_patience_s(value: int) -> None:
    """A copy then fails within an outage of its source."""
    _assign(server, "CopyOptions", functools.partial(server.CopyOptions, patience=Patience(first_s=value, all_s=value)))
