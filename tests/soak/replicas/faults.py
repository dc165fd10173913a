"""What can happen to a group: each fault begins, lasts for a while, and is repaired.

A fault says whom it takes away and which connections: while a majority of the voters is left that hear each other, the
group must go on; and always once all is repaired.
"""
import asyncio
import itertools
import math
import signal
from collections.abc import Iterable, Sequence
from random import Random
from typing import ClassVar

from support.waiting import until_result

from soak.replicas.group import Group

ASK_S = 5.0


class Fault:
    """One fault. `luck` decides about whom and how."""

    name: ClassVar[str]

    def __init__(self, group: Group, luck: Random, leader: str | None) -> None:
        self.group = group
        self.luck = luck
        names = list(group.addresses)
        # Half of all faults are the leader's: a follower's are hardly noticed.
        self.victim = leader if leader is not None and luck.random() < 0.5 else luck.choice(names)
        self.others = [name for name in names if name != self.victim]

    async def begin(self) -> None:
        raise NotImplementedError

    async def repair(self) -> None:
        """All that was taken away is there again."""

    def gone(self) -> set[str]:
        """Processes that cannot take part."""
        return set()

    def deaf(self) -> set[tuple[str, str]]:
        """(from, to): what is said there is not heard."""
        return set()

    def __str__(self) -> str:
        return f"{self.name} {self.victim}"


class Kill(Fault):
    """SIGKILL, and a start."""

    name = "kill"

    def victims(self) -> list[str]:
        return [self.victim]

    async def begin(self) -> None:
        await asyncio.gather(*[self.group.kill(name) for name in self.victims() if name in self.group.up])

    async def repair(self) -> None:
        await asyncio.gather(*[self.group.start(name) for name in self.victims() if name not in self.group.up])

    def gone(self) -> set[str]:
        return set(self.victims())


class KillTwo(Kill):
    name = "kill two, with"

    def victims(self) -> list[str]:
        return [self.victim, self.others[0]]


class KillAll(Kill):
    name = "kill all, with"

    def victims(self) -> list[str]:
        return [self.victim, *self.others]


class Stop(Fault):
    """SIGSTOP and SIGCONT."""

    name = "stop"

    def victims(self) -> list[str]:
        return [self.victim]

    async def begin(self) -> None:
        self._signal(signal.SIGSTOP)

    async def repair(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        for name in self.victims():
            if name in self.group.up:
                self.group.up[name].signal(number)

    def gone(self) -> set[str]:
        return set(self.victims())


class StopTwo(Stop):
    name = "stop two, with"

    def victims(self) -> list[str]:
        return [self.victim, self.others[0]]


class Cut(Fault):
    """Connections are reset, and can be made again at once."""

    name = "reset connections of"

    async def begin(self) -> None:
        for other in self.others:
            self.group.cables.cut(self.victim, other)


class Isolate(Fault):
    """Connections stand, and nothing comes through."""

    name = "isolate"

    async def begin(self) -> None:
        self.group.cables.hold(self.deaf())

    async def repair(self) -> None:
        self.group.cables.hold(self.deaf(), False)

    def deaf(self) -> set[tuple[str, str]]:
        return {way for other in self.others for way in ((self.victim, other), (other, self.victim))}


class Deafen(Isolate):
    name = "deafen"

    def deaf(self) -> set[tuple[str, str]]:
        return {(other, self.victim) for other in self.others}


class Silence(Isolate):
    name = "silence"

    def deaf(self) -> set[tuple[str, str]]:
        return {(self.victim, other) for other in self.others}


class Part(Isolate):
    """One pair does not hear each other."""

    name = "part one from"

    def deaf(self) -> set[tuple[str, str]]:
        return {(self.victim, self.others[0]), (self.others[0], self.victim)}


class Transfer(Fault):
    """Leadership is given away, if somebody leads."""

    name = "transfer to"

    async def begin(self) -> None:
        leader = await self.group.leader()
        if leader is not None:
            await self.group.ask(leader, "transfer", ASK_S, to=self.victim, timeout=ASK_S)


class StepDown(Fault):
    name = "step down, not"

    async def begin(self) -> None:
        leader = await self.group.leader()
        if leader is not None:
            await self.group.ask(leader, "step_down", ASK_S, timeout=ASK_S)


class Remove(Fault):
    """A member leaves the configuration, and joins again."""

    name = "remove"

    async def begin(self) -> None:
        leader = await self.group.leader()
        if leader is not None and leader != self.victim:
            await self.group.ask(leader, "remove", ASK_S, name=self.victim, timeout=ASK_S)

    async def repair(self) -> None:
        """Until the active configuration has three voters: also for a change that was begun by somebody who is gone."""
        await until_result(self._is_whole, deadline_s=math.inf)     # the caller has a timeout

    async def _is_whole(self) -> bool:
        leader = await self.group.leader()
        state = None if leader is None else await self.group.ask(leader, "status")
        if leader is None or state is None or state["pending"]:
            return False
        for name, address in self.group.addresses.items():
            if name not in state["members"]:
                await self.group.ask(leader, "join", ASK_S, name=name, address=address, timeout=ASK_S)
        return list(state["members"].values()) == ["VOTER"] * 3

    def gone(self) -> set[str]:
        return {self.victim}        # with it, what is left needs all


# How often each is drawn, in parts.
KINDS: dict[type[Fault], int] = {
    Kill: 6, Stop: 6, Cut: 3, Isolate: 3, Deafen: 2, Silence: 2, Part: 2, Transfer: 3, StepDown: 2, Remove: 2,
    KillTwo: 1, KillAll: 1, StopTwo: 1}


def draw(group: Group, luck: Random, leader: str | None, only: Sequence[str] = ()) -> Fault:
    """One of the kinds, or of those whose classes are named in `only`."""
    kinds = [kind for kind in KINDS if not only or kind.__name__ in only]
    return luck.choices(kinds, [KINDS[kind] for kind in kinds])[0](group, luck, leader)


def leaves_majority(faults: Iterable[Fault], names: Iterable[str]) -> bool:
    """Whether two of the three run and hear each other."""
    faults = list(faults)
    gone = set().union(*[fault.gone() for fault in faults])
    deaf = set().union(*[fault.deaf() for fault in faults])
    return any((a, b) not in deaf and (b, a) not in deaf
               for a, b in itertools.combinations([name for name in names if name not in gone], 2))
