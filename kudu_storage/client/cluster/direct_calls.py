"""Operations that usually take one RPC, which is sent from cached state and completed without a task.

A task and its iterations of the event loop take longer than a server needs for a row. So the first attempt of a lookup
or a small write is sent directly, and an ordinary response completes the operation in the socket's callback.

- Everything else is left to the general coroutine, which adopts the attempt instead of sending it again. Errors,
  retries and failover thus have one implementation.
- An attempt without a response is adopted within DIRECT_S, since only the coroutine notices a server that hangs.
"""
from typing import Final, Protocol

from kudu_storage.client.cluster.attempts import Attempt
from kudu_storage.rpc.connection import Reply

DIRECT_S: Final = 0.05


class DirectCall[Result](Protocol):
    """One such operation. Its driver calls send(), then result_of() or run() or both, and always close().

    Only the thread that owns the event loop calls them. The loop need not be running, except for run().
    """

    def send(self) -> Attempt | None:
        """Send the first attempt, or return None if that needs a master, a new connection or several RPCs."""

    def result_of(self, reply: Reply) -> Result | None:
        """Complete the operation with the attempt's response, or return None if run() must look at it."""

    async def run(self) -> Result:
        """Carry out the operation, starting from its first attempt if there is one."""

    def close(self) -> None:
        """Release what the operation holds, whether or not it has completed."""


async def complete[Result](call: DirectCall[Result]) -> Result:
    """Drive an operation from a task. The synchronous client needs none (shared_loop.py)."""
    try:
        reply = None if (attempt := call.send()) is None else await attempt.within(DIRECT_S)
        result = call.result_of(reply) if isinstance(reply, Reply) else None
        return await call.run() if result is None else result
    finally:
        call.close()
