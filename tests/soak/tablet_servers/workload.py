"""What all workloads have in common: clients that repeat a step at a limited rate, and a verdict at the end."""
import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from random import Random

from soak.tablet_servers.stage import Stage

Step = Callable[[], Awaitable[None]]


class Workload(ABC):
    """Each has a table of its own. Any method raises Broken when it sees a broken promise."""

    def __init__(self, stage: Stage, random: Random) -> None:
        self.stage, self.random = stage, random
        self.acknowledged = 0       # writes

    @abstractmethod
    async def create(self) -> None:
        """Make the table."""

    @abstractmethod
    def clients(self) -> list[tuple[Step, float]]:
        """The step of each client, and how often it is taken as a multiple of the rate."""

    @abstractmethod
    async def verify(self) -> None:
        """Called when the clients have ended and all groups are whole."""


async def repeat(step: Step, per_second: float, ended: asyncio.Event) -> None:
    while not ended.is_set():
        next_at = time.monotonic() + 1 / per_second
        await step()
        await asyncio.sleep(next_at - time.monotonic())
