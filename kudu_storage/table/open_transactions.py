"""The transactions that this process has open, so that no thread or task waits for the end of its own."""
import threading
import weakref
from contextvars import ContextVar
from typing import Any, Final

from kudu_storage.common.process.forks import after_fork_in_child
from kudu_storage.errors import CalledWithin


class AsyncBlock:
    """The `async with` block of a transaction. The tasks and threads that are started within it belong to it too."""

    def __init__(self) -> None:
        self.loop_thread, self.is_open = threading.current_thread(), True

    def enter(self) -> None:
        _entered.set((*(block for block in _entered.get() if block.is_open), self))


_entered: Final[ContextVar[tuple[AsyncBlock, ...]]] = ContextVar("kudu_storage.transactions", default=())
# A reference to each Transaction, with its holder and its tablet's id. A later thread may get the same get_ident().
OPEN_TRANSACTIONS: Final[dict[weakref.ref[Any], tuple[threading.Thread | AsyncBlock, str]]] = {}
after_fork_in_child(OPEN_TRANSACTIONS.clear)


def require_no_transaction(tablet_id: str, *, will_block: bool = True) -> None:
    """Raise CalledWithin if a transaction on the tablet could not end while the caller waits for it."""
    if not OPEN_TRANSACTIONS:
        return
    require_outside_block(tablet_id)
    thread = threading.current_thread()
    for holder in [holder for holder, held_id in OPEN_TRANSACTIONS.copy().values() if held_id == tablet_id]:
        if holder is thread:
            raise CalledWithin("this call would wait for a transaction that the same thread has open on the tablet",
                               advice="write through that transaction, or make the call after its with block")
        if will_block and isinstance(holder, AsyncBlock) and holder.is_open and holder.loop_thread is thread:
            raise CalledWithin("this call would block the event loop in which a task has a transaction on the tablet",
                               advice="await a method of a table for asyncio, or make the call in another thread")


def enclosing_transaction(tablet_id: str) -> Any:
    """Return the tablet's Transaction within whose `async with` block the caller is, or None."""
    for reference, (holder, held_id) in OPEN_TRANSACTIONS.copy().items():
        if held_id == tablet_id and isinstance(holder, AsyncBlock) and holder.is_open and holder in _entered.get():
            return reference()
    return None


def require_outside_block(tablet_id: str) -> None:
    if enclosing_transaction(tablet_id) is not None:
        raise CalledWithin("this call would wait for the transaction within whose block it was made",
                           advice="write through that transaction, or make the call after its block")


def abort_transactions(backend: object) -> None:
    """Abort the transactions that were begun through this tablet's backend, because it is being closed."""
    for reference in OPEN_TRANSACTIONS.copy():
        if (transaction := reference()) is not None and transaction._backend is backend:
            transaction._abort("the tablet's close()")
