"""The file in which a member keeps its recent outcomes across restarts. Does blocking I/O.

- It is written before each own snapshot. So a file that ends before the snapshot predates one from a leader, which
  carries the leader's record in a field of its config.
- While a DiskStateMachine runs, the file `is_open`: each error is stored before the next operation is applied, so all
  later operations that the state has were successes. Only its last one may have raised after it stored its index.
- Most facts are packed into the name of a member of version 0: a NUL and a JSON object. Members of release 0.7 expect
  that in requests and snapshots. In a snapshot, so is the checksum, without which one flipped bit could pass for an
  agreement and stop other members.
"""
import json
import os
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple

from consensus.member.metadata import make_directory
from consensus.replica.outcomes import UNKNOWN, Outcomes
from consensus.replica.versions import Use, uses_from_plain
from consensus.transport.extras import bytes_of
from kudu_storage._native.base import bytes_field, crc32c
from kudu_storage.common.protos import pb
from kudu_storage.fs import Disk
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import load_record, replace_record
from kudu_storage.fs.files.migration import CHECKSUM_MEMBER, decode_outcomes

ERRORS_STORED_MAX: Final = 2048     # The whole file is written for each error of a DiskStateMachine.
_SNAPSHOT_FIELD: Final = 2040


class Stored(NamedTuple):
    """`diverged_index` is the first operation that differed from the majority's, or 0. `earlier` has the outcomes that
    were agreed on before a restart, until the member has agreed on them again."""

    outcomes: Outcomes
    agreed_index: int = 0
    is_open: bool = False
    versions: Mapping[str, int] = {}
    diverged_index: int = 0
    earlier: Outcomes | None = None
    uses: Mapping[int, Use] = {}
    first_version: int = 0
    owed_index: int = 0     # A leader may have acknowledged it, although it failed here.
    led_terms: tuple[int, ...] = (0,)       # Of the terms up to `term`, it may have led these and all before the first.
    term: int = 0

    def until(self, index: int) -> Stored:
        return self._replace(outcomes=self.outcomes.part(0, index), agreed_index=min(self.agreed_index, index),
                             earlier=self.earlier and self.earlier.part(0, index),
                             uses={version: use for version, use in self.uses.items() if use.op_index <= index})

    def outcomes_until(self, snapshot_index: int, state_index: int) -> Outcomes:
        """Return those that are known of the operations in a state, which may be ahead of its snapshot."""
        last = self.outcomes.last
        if last < snapshot_index or (last + 1 < state_index and not self.is_open):
            return Outcomes(state_index + 1, state_index)
        known = replace(self.outcomes, last=state_index).part(0, state_index)
        if last < state_index:      # The last operation may have raised after it stored its index.
            known.add(state_index, UNKNOWN)
            known.older = 0, 0, 0
        return known if known.first <= state_index + 1 else Outcomes(state_index + 1, state_index)


def pack(versions: Mapping[str, int], outcomes: Outcomes, **extras: Any) -> tuple[dict[str, int], list[Any]]:
    """Return the versions with the extras among them, and the outcomes."""
    return {**versions, "\0" + json.dumps(extras): 0}, outcomes.plain()


def unpack_versions(packed: Any) -> tuple[dict[str, int], dict[str, Any]]:
    """Return the versions and the extras. Raises one of MALFORMED."""
    return ({name: int(version) for name, version in packed.items() if not name.startswith("\0")},
            dict(next((json.loads(name[1:]) for name in packed if name.startswith("\0")), {})))


def unpack_outcomes(plain: Any, extras: Mapping[str, Any]) -> Outcomes:
    """Releases 0.6 and 0.7 have only the classes of the errors in `plain`, and the whole ones among the extras."""
    first, last, indexes, errors = plain
    return Outcomes.from_plain([first, last, indexes, extras.get("errors", errors)], extras.get("older", ()))


def _to_json(stored: Stored) -> dict[str, Any]:
    newest, earlier = stored.outcomes.newest(ERRORS_STORED_MAX), stored.earlier
    versions, outcomes = pack(stored.versions, newest, older=newest.older, uses=stored.uses,
                              earlier=earlier and [earlier.plain(), earlier.older], first_version=stored.first_version,
                              owed_index=stored.owed_index, led_terms=stored.led_terms, term=stored.term)
    return {"outcomes": outcomes, "agreed_index": stored.agreed_index, "is_open": stored.is_open,
            "versions": versions, "diverged_index": stored.diverged_index}


def _from_json(fields: Any) -> Stored:
    found = Stored(**fields)
    versions, extras = unpack_versions(found.versions)
    return Stored(unpack_outcomes(found.outcomes, extras), int(found.agreed_index), bool(found.is_open), versions,
                  int(found.diverged_index), Outcomes.from_plain(*extras["earlier"]) if extras.get("earlier") else None,
                  uses_from_plain(extras.get("uses", {})), int(extras.get("first_version", 0)),
                  int(extras.get("owed_index", 0)),
                  tuple(map(int, extras.get("led_terms") or [0])), int(extras.get("term", 0)))


def read_stored(path: str) -> Stored:
    """Raises DiskError or CorruptionError."""
    return load_record(kinds.OUTCOMES, path, _from_json, "the record of the outcomes of earlier operations",
                       "delete this file; the members then compare only later operations") or Stored(Outcomes(1, 0))


def write_stored(path: str, stored: Stored, disk: Disk) -> None:
    """Raises DiskError."""
    make_directory(os.path.dirname(path), disk)
    replace_record(kinds.OUTCOMES, path, _to_json(stored), disk)


def snapshot_field(stored: Stored) -> bytes:
    fields = _to_json(stored)
    fields["versions"][f"{CHECKSUM_MEMBER}{crc32c(json.dumps(fields).encode())}"] = 0
    return bytes_field(_SNAPSHOT_FIELD, json.dumps(fields).encode())


def stored_in_snapshot(config: bytes) -> Stored:
    found = bytes_of(pb.RaftConfigPB.FromString(config), _SNAPSHOT_FIELD)
    return next((_from_json(decode_outcomes(data)) for data in found), Stored(Outcomes(1, 0)))
