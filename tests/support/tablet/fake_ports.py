"""A driver whose ports are the test's: what it does is a list of words; what takes time ends when the test says so."""
import asyncio
from collections.abc import Sequence
from typing import Any

from consensus.member._native import LoopClock
from consensus.member.driver import Driver
from consensus.member.ports import Slice
from consensus.raft import Config, Raft, Recovered, Run, Timing, voters
from consensus.raft.messages import Payload, UpdateRequest
from consensus.raft.refusals import Refusal
from consensus.transport import LogBatches
from kudu_storage.common.opid import OpId


class Luck:
    def draw(self) -> float:
        return 0.0


class FakeLog:
    """Appends are noted. `full`: there is no room. `cached`: reads find something."""

    def __init__(self, said: list[str]) -> None:
        self.said = said
        self.full: asyncio.Future[None] | None = None
        self.cached = True
        self.appended_bytes = 0
        self.fetching: asyncio.Future[Slice] | None = None
        self.runs: list[Run] = []

    def append(self, batch: int, runs: Sequence[Run], payload: object, timestamp: int) -> asyncio.Future[None] | None:
        if self.full is not None:
            return self.full
        self.runs += runs
        self.said.append(f"append {batch}: {' '.join(map(str, runs))}")
        return None

    def truncate(self, batch: int, after: int) -> None:
        self.runs = [r for r in self.runs if r.first <= after]
        self.said.append(f"truncate {batch} after {after}")

    def write_short(self) -> None:
        """Nothing is: the test says when."""

    def read(self, first: int, last: int, max_bytes: int) -> Slice | None:
        return self.slice(first, last) if self.cached else None

    def fetch(self, first: int, last: int, max_bytes: int) -> asyncio.Future[Slice]:
        self.said.append(f"fetch {first}-{last}")
        self.fetching = asyncio.get_running_loop().create_future()
        return self.fetching

    def slice(self, first: int, last: int) -> Slice:
        runs = tuple(Run(r.term, max(r.first, first), min(r.last, last), r.kind, 0, r.config) for r in self.runs
                     if r.last >= first and r.first <= last)
        return Slice(runs, LogBatches([]), 100)


class FakeMetadata:
    """Each write is done when the test sets the result of the first of `pending`."""

    def __init__(self, said: list[str]) -> None:
        self.said = said
        self.pending: list[asyncio.Future[None]] = []

    def _write(self, what: str) -> asyncio.Future[None]:
        self.said.append(what)
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.pending.append(future)
        return future

    def persist_vote(self, term: int, voted_for: str | None) -> asyncio.Future[None]:
        return self._write(f"vote {term} {voted_for}")

    def persist_config(self, config: Config) -> asyncio.Future[None]:
        return self._write(f"config {config}")


class FakeTransport:
    def __init__(self, said: list[str]) -> None:
        self.said = said
        self.sent: list[tuple[str, Any]] = []
        self.replies: list[tuple[object, Any]] = []

    def send(self, to: str, message: Any) -> None:
        self.sent.append((to, message))
        if type(message) is UpdateRequest:
            self.said.append(f"send {to}: update {' '.join(map(str, message.runs)) or 'empty'}")
        else:
            self.said.append(f"send {to}: {type(message).__name__} {message.term if hasattr(message, 'term') else ''}")

    def reply(self, call: object, message: Any) -> None:
        self.replies.append((call, message))
        self.said.append(f"reply {call}: {type(message).__name__}")


class FakeMachine:
    """Its commits are noted, and its begun operations kept until they are committed or aborted."""

    def __init__(self, said: list[str]) -> None:
        self.said = said
        self.applied = 0
        self.begun: list[int] = []

    def begin(self, runs: Sequence[Run], payload: Payload | None) -> None:
        self.begun += [index for run in runs for index in range(run.first, run.last + 1)]

    def abort(self, first: OpId, last: OpId) -> None:
        del self.begun[self.begun.index(first.index):]

    def commit(self, index: int) -> None:
        self.applied = index
        self.said.append(f"commit {index}")

    def safe_time(self, timestamp: int) -> None:
        """Nobody reads here."""


class FakeOwner:
    """Failures and refusals are noted, and what else a test looks at is kept."""

    def __init__(self, said: list[str]) -> None:
        self.said = said
        self.tokens: list[Any] = []         # of operations that have their place in the log
        self.lagging: list[str] = []        # peers that need a copy

    def appended(self, batch: int, term: int, first: int, last: int, token: object) -> None:
        self.tokens.append(token)

    def completed(self, token: object, refusal: Refusal | None) -> None:
        self.said.append(f"refused {refusal.name}" if refusal is not None else "done")

    def needs_copy(self, peer: str) -> None:
        self.lagging.append(peer)

    def failed(self, error: BaseException) -> None:
        self.said.append(f"failed {error}")

    def _ignore(self, *_: object) -> None:
        """The effects themselves are the core's tests' business."""

    def address_of(self, peer: str) -> str:
        return peer

    logged = committed = read_ready = not_leading = _ignore
    role_changed = voted = config_activated = config_committed = alerted = health_changed = _ignore


class Bench:
    """A driver on fake ports, in a running event loop (best one of virtual time)."""

    def __init__(self, recovered: Recovered | None = None, timing: Timing | None = None, *, start: bool = True,
                 log: Any = None) -> None:
        self.said: list[str] = []
        self.log = log or FakeLog(self.said)
        self.metadata = FakeMetadata(self.said)
        self.transport = FakeTransport(self.said)
        self.machine = FakeMachine(self.said)
        self.owner = FakeOwner(self.said)
        loop = asyncio.get_running_loop()
        # A term above 0: it waits for an election timeout before it stands.
        self.raft = Raft("a", recovered or Recovered(voters("a", "b", "c"), term=1), timing)
        self.driver = Driver(self.raft, loop, clock=LoopClock(loop), random=Luck(), log=self.log,
                             metadata=self.metadata, transport=self.transport, machine=self.machine, callers=self.owner,
                             owner=self.owner)
        if start:
            self.driver.start()

    async def wrote(self) -> None:
        """The first write of the metadata that is under way is durable."""
        self.metadata.pending.pop(0).set_result(None)
        await asyncio.sleep(0)

    def take(self) -> list[str]:
        """What was done since the last call."""
        taken, self.said[:] = list(self.said), []
        return taken
