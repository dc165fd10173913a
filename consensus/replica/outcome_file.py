"""The file in which a member keeps its recent outcomes across restarts, as JSON. Does blocking I/O.

F1  It is written before each own snapshot. So a file that ends before the snapshot predates one from a leader.
F2  While a DiskStateMachine runs, the file `is_open`: each error is stored before the next operation is applied, so all
    later operations that the state has were successes. Only its last one may have raised after it stored its index.
"""
from __future__ import annotations

import json
import os
from collections.abc import Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from consensus.member.metadata import make_directory
from consensus.replica.outcomes import UNKNOWN, Outcomes
from kudu_storage.errors import CorruptionError, DiskError
from kudu_storage.fs import Disk
from kudu_storage.fs.files.replacement import replace_file

_ERRORS_MAX: Final = 2048       # The whole file is written for each error of a DiskStateMachine.


class Stored(NamedTuple):
    """`diverged_index` is the first operation that differed from the majority's, or 0."""

    outcomes: Outcomes
    agreed_index: int = 0
    is_open: bool = False
    versions: Mapping[str, int] = {}
    diverged_index: int = 0

    def outcomes_until(self, snapshot_index: int, state_index: int) -> Outcomes:
        """Return those that are known of the operations in a state, which may be ahead of its snapshot."""
        last = self.outcomes.last
        if last < snapshot_index or (last < state_index and not self.is_open):
            return Outcomes(state_index + 1, state_index)
        known = replace(self.outcomes, last=state_index).part(0, state_index)
        if last < state_index:      # F2
            known.add(state_index, UNKNOWN)
        return replace(known, first=min(known.first, state_index + 1))


def read_stored(path: str) -> Stored:
    """Raises DiskError or CorruptionError."""
    try:
        with open(path, "rb") as file:
            found = Stored(**json.load(file))
        return Stored(Outcomes.from_plain(found.outcomes), int(found.agreed_index), bool(found.is_open),
                      {name: int(version) for name, version in found.versions.items()}, int(found.diverged_index))
    except FileNotFoundError:
        return Stored(Outcomes(1, 0))
    except OSError as error:
        raise DiskError(f"cannot read the outcomes of earlier operations: {error.strerror}", path=path) from error
    except (ValueError, TypeError, AttributeError, OverflowError, RecursionError) as error:
        raise CorruptionError(f"the outcomes of earlier operations are corrupt: {error}", path=path,
                              advice="delete this file; the members then compare only later operations") from None


def write_stored(path: str, stored: Stored, disk: Disk) -> None:
    """Raises DiskError."""
    fields = {**stored._asdict(), "outcomes": stored.outcomes.newest(_ERRORS_MAX).plain()}
    make_directory(os.path.dirname(path), disk)
    replace_file(path, json.dumps(fields).encode(), disk=disk, verbatim=True)


def outcomes_path(directory: str, tablet_id: str) -> str:
    return os.path.join(directory, "outcomes", tablet_id)
