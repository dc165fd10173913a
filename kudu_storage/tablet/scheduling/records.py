"""What the maintenance manager remembers of tablets and of their actions. Its lock guards all of it. Pure."""
import weakref
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kudu_storage.tablet.maintenance.op_scores import Kind
from kudu_storage.tablet.maintenance.plans import Plan
from kudu_storage.tablet.maintenance.policies import Action, Withheld
from kudu_storage.tablet.scheduling.ports import Maintained

FLUSHES: Final[frozenset[Kind]] = frozenset({"flush_memrowset", "flush_deltas"})


@dataclass(slots=True, eq=False)
class RunningAction:
    member: RegisteredTablet
    action: Action
    started: float
    thread: int
    can_pause: bool = False         # A merge that could have waited pauses for scans.
    plan: Plan | None = None


class EndedAction(NamedTuple):
    action: Action
    plan: Plan | None
    seconds: float
    ended: float
    outcome: str                    # "done", "nothing", "failed"
    error: str                      # of a failure


@dataclass(slots=True)
class Failure:
    """The failure of one kind of action on one rowset, or on none. It is withheld for a time, and remembered a little
    longer.
    """

    error: str
    attempts: int
    until: float
    failed: bool = True         # False: there was nothing to do


@dataclass(slots=True)
class Total:
    done: int = 0
    nothing: int = 0
    failed: int = 0
    seconds: float = 0.0


@dataclass(slots=True, eq=False)
class RegisteredTablet:
    """A registered tablet. It compares by identity, because replicas may share a tablet id."""

    tablet_id: str
    tablet: weakref.ref[Maintained]
    failures: dict[tuple[Kind, int | None], Failure] = field(default_factory=dict)
    facts_failure: Failure | None = None
    memory_bytes: int = 0
    log_bytes: int = 0
    writer_bytes: int = 0           # that its flush needs
    due: float = 0.0                # when it is to be asked again
    has_reported: bool = False      # its weight, since it was last asked

    def flush_failure(self, now: float) -> Failure | None:
        """Return the failed flush, not yet retried, that keeps memory from being freed, if there is one."""
        return next((failure for (kind, _), failure in self.failures.items()
                     if kind in FLUSHES and failure.failed and failure.until > now), None)

    def withheld(self, now: float) -> Withheld:
        """Return what failed recently. withheld_while_running covers what is running."""
        late = [key for key, failure in self.failures.items() if failure.until > now]
        return Withheld(frozenset(kind for kind, rowset_id in late if rowset_id is None), frozenset(),
                        frozenset((kind, rowset_id) for kind, rowset_id in late if rowset_id is not None),
                        frozenset(rowset_id for kind, rowset_id in self.failures
                                  if kind == "flush_deltas" and rowset_id is not None))

    def all_failures(self) -> Iterator[tuple[Kind | None, int | None, Failure]]:
        if self.facts_failure is not None:
            yield None, None, self.facts_failure
        for (kind, rowset_id), failure in self.failures.items():
            yield kind, rowset_id, failure
