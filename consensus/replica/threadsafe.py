"""Blocking methods of a replica, for use from other threads: `replica.threadsafe.propose(b"...", timeout=2)`.

The work is done in the replica's event loop, which must be running. A method returns or raises shortly after its
timeout at the latest, even if that loop hangs or ends.
"""
import asyncio
import concurrent.futures
import time
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any, Final, Protocol

from consensus.member.timeouts import seconds_of
from consensus.replica.changes import ConfigPlan
from kudu_storage.common.opid import OpId
from kudu_storage.common.times import Duration
from kudu_storage.errors import ReplicaClosed, Timeout, WrongLoop
lazy from consensus.replica.status import Transferred

TIMEOUT_S: Final = 10.0
# Extra time for the loop to report its own timeout, before the calling thread gives up on it.
SLACK_S: Final = 0.25
# How often a waiting thread checks that the loop is still running.
POLL_S: Final = 0.5


class Calls(Protocol):
    """The methods of a RaftReplica that are available to other threads."""

    async def propose(self, payload: bytes, timeout: Duration | None) -> Any: ...

    async def propose_many(self, payloads: Iterable[bytes], timeout: Duration | None) -> list[Any]: ...

    async def read_barrier(self, timeout: Duration | None, *, on_follower: bool) -> int: ...

    async def query(self, payload: bytes, timeout: Duration | None) -> Any: ...

    async def ready(self, timeout: Duration | None) -> None: ...

    async def wait_for_leader(self, timeout: Duration | None) -> str: ...

    async def transfer_leadership(self, to: str | None, timeout: Duration | None) -> Transferred: ...

    async def step_down(self, timeout: Duration | None) -> None: ...

    @property
    def change_config(self) -> Callable[..., Coroutine[Any, Any, ConfigPlan]]: ...

    async def snapshot(self) -> OpId: ...

    async def close(self) -> None: ...


class ThreadsafeCalls:
    """Blocking versions of a replica's methods for other threads, with the same arguments, results and errors."""

    def __init__(self, replica: Calls, loop: Callable[[], asyncio.AbstractEventLoop | None]) -> None:
        """`loop` returns the loop in which the replica was started, or None."""
        self._replica = replica
        self._loop = loop

    def propose(self, payload: bytes, timeout: Duration | None = TIMEOUT_S) -> Any:
        """Replicate and apply an operation, and return its result. See `RaftReplica.propose()`."""
        return self.run(lambda: self._replica.propose(payload, timeout), timeout)

    def propose_many(self, payloads: Iterable[bytes], timeout: Duration | None = TIMEOUT_S) -> list[Any]:
        """Propose several operations as one batch. See `RaftReplica.propose_many()`."""
        return self.run(lambda: self._replica.propose_many(payloads, timeout), timeout)

    def read_barrier(self, timeout: Duration | None = TIMEOUT_S, *, on_follower: bool = False) -> int:
        """Wait until a read of the state machine is linearizable. See `RaftReplica.read_barrier()`."""
        return self.run(lambda: self._replica.read_barrier(timeout, on_follower=on_follower), timeout)

    def query(self, payload: bytes = b"", timeout: Duration | None = TIMEOUT_S) -> Any:
        """Return the result of a linearizable read. See `RaftReplica.query()`."""
        return self.run(lambda: self._replica.query(payload, timeout), timeout)

    def ready(self, timeout: Duration | None = None) -> None:
        """Wait until the replica has caught up with a leader. See `RaftReplica.ready()`."""
        self.run(lambda: self._replica.ready(timeout), timeout)

    def wait_for_leader(self, timeout: Duration | None = TIMEOUT_S) -> str:
        """Wait until the replica knows a leader, and return its name."""
        return self.run(lambda: self._replica.wait_for_leader(timeout), timeout)

    def transfer_leadership(self, to: str | None = None, timeout: Duration | None = TIMEOUT_S) -> Transferred:
        """Transfer leadership to another voter. See `RaftReplica.transfer_leadership()`."""
        return self.run(lambda: self._replica.transfer_leadership(to, timeout), timeout)

    def step_down(self, timeout: Duration | None = TIMEOUT_S) -> None:
        """Give up leadership immediately, without choosing a successor."""
        self.run(lambda: self._replica.step_down(timeout), timeout)

    def change_config(self, *, add: Mapping[str, str] | None = None, remove: Iterable[str] = (),
                      timeout: Duration | None = TIMEOUT_S, **more: Any) -> ConfigPlan:
        """Change the group's membership. See `RaftReplica.change_config()`."""
        return self.run(lambda: self._replica.change_config(add=add, remove=remove, timeout=timeout, **more), timeout)

    def snapshot(self, timeout: Duration | None = None) -> OpId:
        """Take a snapshot of the state machine. See `RaftReplica.snapshot()`."""
        return self.run(self._replica.snapshot, timeout)

    def close(self, timeout: Duration | None = None) -> None:
        """Close the replica."""
        self.run(self._replica.close, timeout)

    def run[T](self, call: Callable[[], Coroutine[Any, Any, T]], timeout: Duration | None = TIMEOUT_S) -> T:
        """Run a coroutine function in the replica's loop, and return its result."""
        until = None if (seconds := seconds_of(timeout)) is None else time.monotonic() + seconds + SLACK_S
        loop = self._loop()
        if loop is None or not loop.is_running():
            raise ReplicaClosed("the replica is not started, or its event loop has ended")
        if asyncio._get_running_loop() is loop:
            raise WrongLoop("a blocking method cannot be used in the replica's own event loop",
                            advice="use the asynchronous methods, such as await replica.propose()")
        future = asyncio.run_coroutine_threadsafe(call(), loop)
        while not concurrent.futures.wait([future], _next_poll_s(until)).done and loop.is_running():
            if until is not None and time.monotonic() >= until:
                future.cancel()
                raise Timeout(f"the replica's event loop did not respond within {timeout} s")
        if future.cancelled() or not future.done():
            raise Timeout("the replica's event loop ended before the request completed")
        return future.result()


def _next_poll_s(until: float | None) -> float:
    return POLL_S if until is None else max(0.0, min(until - time.monotonic(), POLL_S))
