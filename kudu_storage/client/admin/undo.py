"""What a command has changed in a cluster so far, so that it can be undone or reported if the command fails.

- A change is recorded before it is requested, because a request that fails or is cancelled may have taken effect.
- A change stays recorded until its undoing has succeeded. So the report is right whenever the command ends, also after
  a second interrupt.
- Undoing prints nothing, so it does not depend on a terminal that may be gone.
"""
import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from typing import NamedTuple

from kudu_storage.client.admin.advice import Command, Step, listed
from kudu_storage.common.report_text import counted
from kudu_storage.errors import ClusterError
lazy from kudu_storage.client.cluster.addresses import Address


class _Change(NamedTuple):
    left: Step
    undo: Callable[[], Awaitable[object]] | None
    undone: str


class UndoLog:
    """The changes of one command.

    Attributes:
        masters: The MASTERS argument for the commands that the report recommends.
        moving: The IDs of the tablets whose moves the command has begun, and has not seen end. They are not
            cancelled, because a second run would have to copy them again.
    """

    def __init__(self, masters: Iterable[Address]) -> None:
        self.masters = ",".join(map(str, masters))
        self.moving: set[str] = set()
        self._changes: dict[tuple[str, str], _Change] = {}
        self._undone: list[str] = []

    def record(self, subject: str, kind: str, left: Step, undo: Callable[[], Awaitable[object]] | None = None,
               undone: str = "") -> None:
        """Record a change, in place of an earlier one of that subject and kind.

        Args:
            left: What to report if the change stays.
            undo: Takes the change back, or raises ClusterError.
            undone: The sentence to report once it has.
        """
        self._changes[subject, kind] = _Change(left, undo, undone)

    def forget(self, subject: str, kind: str | None = None) -> None:
        """Neither undo nor report a subject's changes, or those of one kind."""
        self._changes = {key: change for key, change in self._changes.items()
                         if key[0] != subject or kind not in (None, key[1])}

    @asynccontextmanager
    async def undoing(self) -> AsyncIterator[None]:
        """Undo the recorded changes when the block ends. If only that fails, raise its ClusterError."""
        try:
            yield
        except BaseException:
            await self._undo_all()
            raise
        if errors := await self._undo_all():
            raise errors[0]
        self._undone.clear()

    async def _undo_all(self) -> list[ClusterError]:
        """All changes are undone at once, so that a server which does not respond delays no other."""
        errors: list[ClusterError] = []

        async def undo_one(key: tuple[str, str], change: _Change) -> None:
            if change.undo is not None:
                try:
                    await change.undo()
                except ClusterError as error:
                    errors.append(error)
                else:
                    del self._changes[key]      # Only now, so that the report is right after an interrupt.
                    self._undone.append(change.undone)

        await asyncio.gather(*(undo_one(key, change) for key, change in self._changes.items()))
        return errors

    def report(self) -> list[Step]:
        """Return what has been undone, and then what is left."""
        steps = [*map(Step, sorted(self._undone)), *(change.left for change in self._changes.values())]
        if self.moving:
            steps.append(Step(f"Moves may still be in flight for {counted(len(self.moving), 'tablet')}: "
                              f"{listed(self.moving)}. They go on without this command. To cancel them:",
                              [Command("cluster moves cancel", [self.masters, *sorted(self.moving)])]))
        return steps
