"""DiskStateMachine, which users subclass if their state is in files of its own. disk_state.py calls its methods."""
from typing import Any

from consensus.replica.state_machine import StateMachine
from kudu_storage._native.wal import Operation
from kudu_storage.errors import ResultUnavailable, Unsupported


class DiskStateMachine(StateMachine):
    """The base class of a replicated state machine whose state outlives its process, such as a database.

    Override `apply()` and `applied_index()`. For snapshots override `save()` and `load()`, and preferably
    `pin_view()`. Each of them may return a coroutine, which is awaited in the replica's event loop. Closing the
    replica does not cancel it, but waits for it.
    """

    def applied_index(self) -> int:
        """Return `op.index` of the last operation that changed the state, or 0 if there was none.

        `apply()` must store that index in one atomic step with its changes. It need not sync them: if a crash takes
        the last changes back, their operations are applied again.
        """
        raise NotImplementedError

    def pin_view(self) -> Any:
        """Return a view of the state that later operations do not change, such as a read transaction.

        It is called between two operations, and `save()` always follows. If it returns None, as by default, no
        operation is applied until `save()` has returned.
        """
        return None

    def save(self, directory: str, view: Any) -> None:
        """Write the state that the view shows, with its applied index, into an empty directory. Runs in a thread.

        The replica syncs the files. They must not change afterwards.
        """
        raise Unsupported("this state machine does not support snapshots")

    def load(self, directory: str) -> None:
        """Replace the state with a copy of what `save()` wrote, on this member or on another. Runs in a thread.

        It must leave the directory's files unchanged, and sync the new state. After a crash it is called again.
        """
        raise Unsupported("this state machine does not support snapshots")

    def earlier_result(self, op: Operation) -> Any:
        """Return what `apply()` returned before a restart, for a client that retries this operation.

        After a restart it is called in place of `apply()` for the operations that the state already has.
        """
        raise ResultUnavailable("the request was applied, but its result was lost when the member restarted")

    @classmethod
    def has_snapshots(cls) -> bool:
        """Return whether the class overrides both `save()` and `load()`."""
        return cls.save is not DiskStateMachine.save and cls.load is not DiskStateMachine.load
