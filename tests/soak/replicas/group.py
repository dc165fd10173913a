"""Three replicas as processes, clients that write all the time, and what the clients were told.

A client is told of each number that it was applied (once), that it was not (never), or nothing for certain (at most
once). What was there before a number that is acknowledged tells when it took effect: after all that had been
acknowledged when it was offered.
"""
import asyncio
import base64
import signal
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from support.replicas.replica_process import RemoteError, ReplicaProcess, free_addresses
from support.waiting import until_result

from soak.harness import Broken
from soak.replicas.cables import Cables

PROGRAM: Final = str(Path(__file__).with_name("ledger.py"))
ASK_S: Final = 2.0              # for a word from a process that may be stopped
PROPOSE_S: Final = 4.0
PAUSE_S: Final = 0.01           # after a refusal
REFUSED: Final = frozenset({"NotLeader", "Aborted", "ProposalsFull", "ReplicaClosed", "ReplicaFailed"})
UNSURE: Final = frozenset({"Timeout", "Ended"})
APPLIED, NOT_APPLIED, UNKNOWN = 1, 2, 3


def compare(reported: Mapping[int, bytes | bytearray], applied: Mapping[int, bytes]) -> None:
    """What each client was told of its numbers, and how often each was applied. Raises Broken."""
    for client, words in reported.items():
        counts = applied.get(client, b"").ljust(len(words), b"\0")
        if len(counts) > len(words):
            raise Broken(f"client {client} never offered number {len(words)}")
        for number, (count, word) in enumerate(zip(counts, words, strict=True)):
            if not {APPLIED: count == 1, NOT_APPLIED: count == 0, UNKNOWN: count <= 1}[word]:
                raise Broken(f"number {number} of client {client} was applied {count} times, and the client was told "
                             f"{['', 'that it was', 'that it was not', 'nothing for certain'][word]}")


def leader_of(states: dict[str, Any]) -> str | None:
    """Who says that it leads, in the newest term."""
    leading = [(state["term"], name) for name, state in states.items() if state and state["leads"]]
    return max(leading)[1] if leading else None


class Group:
    """See above. `up` are the processes that run, stopped ones among them.

    Args:
        options: RaftReplica's, and `value_bytes`.
        writers: clients of each replica.
        rest_s: between two numbers of a client.
    """

    def __init__(self, directory: Path, options: dict[str, Any], writers: int = 1, rest_s: float = 0.0) -> None:
        self.folder = directory
        self.options = options
        self.rest_s = rest_s
        self.addresses = free_addresses("abc")
        self.cables = Cables(self.addresses)
        self.up: dict[str, ReplicaProcess] = {}
        self.verdicts = {client: bytearray() for client in range(3 * writers)}
        self.outcomes: Counter[str] = Counter()
        self.acknowledged = asyncio.Condition()
        self.newest_offer = 0.0         # when the newest number that was acknowledged was offered, in the loop's time
        self._before_max = -1           # operations before the newest that was acknowledged
        self._may_write = asyncio.Event()
        self._offers = 0                # under way
        self._tasks: list[asyncio.Task[None]] = []

    # -- life ----------------------------------------------------------------------------------------------------------
    async def __aenter__(self) -> Group:
        self._reported_addresses = await self.cables.start()
        await asyncio.gather(*[self.start(name) for name in self.addresses])
        self._may_write.set()
        self._tasks = [asyncio.create_task(self._write(client, "abc"[client % 3])) for client in self.verdicts]
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for process in self.up.values():
            process.signal(signal.SIGCONT)
            await process.kill()
        self.cables.close()

    async def start(self, name: str) -> None:
        process = ReplicaProcess(self.folder, name, self._reported_addresses[name], program=PROGRAM,
                                 options=self.options, errors=self.folder / f"{name}.log")
        await process.start()
        self.up[name] = process

    async def kill(self, name: str) -> None:
        await self.up.pop(name).kill()

    # -- clients -------------------------------------------------------------------------------------------------------
    async def _write(self, client: int, name: str) -> None:
        """One number after the other, each offered once and to this replica: whoever leads has a client."""
        reported = self.verdicts[client]
        while True:
            while not self._may_write.is_set():     # the next check may have begun before this task was woken
                await self._may_write.wait()
            process = self.up.get(name)
            if process is None:
                await asyncio.sleep(PAUSE_S)
                continue
            reported.append(UNKNOWN)
            self._offers += 1
            try:
                acknowledged = await self._offer(process, client, len(reported) - 1)
            finally:
                self._offers -= 1
            await asyncio.sleep(self.rest_s if acknowledged else PAUSE_S)

    async def _offer(self, process: ReplicaProcess, client: int, number: int) -> bool:
        offered, before = asyncio.get_running_loop().time(), self._before_max
        try:
            async with asyncio.timeout(PROPOSE_S + 1):
                place: int = await process.do("add", client=client, number=number, timeout=PROPOSE_S)
        except TimeoutError:
            self.outcomes["silence"] += 1
            return False
        except RemoteError as error:
            if error.name not in REFUSED | UNSURE:
                raise
            self.outcomes[error.name] += 1
            if error.name in REFUSED:
                self.verdicts[client][number] = NOT_APPLIED
            return False
        self.verdicts[client][number] = APPLIED
        self.outcomes["acknowledged"] += 1
        if place <= before:
            raise Broken(f"number {number} of client {client} came at place {place}, but {before} had been "
                         "acknowledged before it was offered")
        self._before_max = max(self._before_max, place)
        self.newest_offer = max(self.newest_offer, offered)
        async with self.acknowledged:
            self.acknowledged.notify_all()
        return True

    async def next_acknowledged(self, patience_s: float) -> float | None:
        """Seconds until something is acknowledged that is offered from now on; None: not in time."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        try:
            async with asyncio.timeout(patience_s), self.acknowledged:
                await self.acknowledged.wait_for(lambda: self.newest_offer > began or self._has_failed())
        except TimeoutError:
            await self._raise_failed()
            return None
        await self._raise_failed()
        return loop.time() - began

    def _has_failed(self) -> bool:
        return any(task.done() for task in self._tasks)

    async def _raise_failed(self) -> None:
        for task in self._tasks:
            if task.done():
                await task

    # -- questions -----------------------------------------------------------------------------------------------------
    async def ask(self, name: str, what: str, patience_s: float = ASK_S, /, **more: Any) -> Any:
        """None: it does not respond in time, or refuses."""
        process = self.up.get(name)
        if process is None:
            return None
        try:
            async with asyncio.timeout(patience_s):
                return await process.do(what, **more)
        except (TimeoutError, RemoteError):
            return None

    async def states(self) -> dict[str, Any]:
        names = list(self.up)
        found = await asyncio.gather(*[self.ask(name, "status") for name in names])
        return dict(zip(names, found, strict=True))

    async def leader(self) -> str | None:
        return leader_of(await self.states())

    # -- promises ------------------------------------------------------------------------------------------------------
    async def check(self, patience_s: float) -> None:
        """Hold the clients until all three have applied the same; each number is there as often as its client was
        told."""
        self._may_write.clear()

        async def has_caught_up() -> bool:
            await self._raise_failed()
            return not self._offers and await self._has_caught_up()

        await until_result(has_caught_up, what="all replicas to catch up", deadline_s=patience_s)
        found = [await self.ask(name, "counts", 60) for name in self.up]
        if found[0] is None or any(each != found[0] for each in found):
            raise Broken("replicas that have applied the same operations differ")
        compare(self.verdicts, {int(client): base64.b64decode(counts) for client, counts in found[0][1].items()})
        self._may_write.set()

    async def _has_caught_up(self) -> bool:
        states = await self.states()
        return len(states) == 3 and all(states.values()) and len(
            {s["applied"] for s in states.values()} | {s["last"] for s in states.values()}) == 1
