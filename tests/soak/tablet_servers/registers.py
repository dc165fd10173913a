"""A few rows that several clients insert, update, upsert and delete at once, while every replica is read.

The history is for history.py to judge. A read is a snapshot at a time that the replica chooses; it must also give the
same rows when it is repeated later.
"""
import asyncio
import contextlib
import itertools
import time
from collections import deque
from functools import partial
from random import Random
from typing import Any

from support.real_kudu.oracle import Server

import kudu_storage.client as kudu
from kudu_storage.client.cluster import statuses
from kudu_storage.schema.row_codec import RowOp
from soak.harness import Broken
from soak.tablet_servers.history import ABSENT, Operation
from soak.tablet_servers.stage import NO_RESPONSE, Stage, name_of
from soak.tablet_servers.workload import Step, Workload

KEYS = range(3)
WRITERS = 4
REFUSALS = {RowOp.INSERT: statuses.ALREADY_PRESENT, RowOp.UPDATE: statuses.NOT_FOUND, RowOp.DELETE: statuses.NOT_FOUND,
            RowOp.UPSERT: None}
REPEATED_MAX = 1000


class Registers(Workload):
    def __init__(self, stage: Stage, random: Random) -> None:
        super().__init__(stage, random)
        self.history: list[Operation] = []
        self._values = itertools.count(ABSENT + 1)
        self._snapshots: deque[tuple[Server, int, list[Any]]] = deque(maxlen=REPEATED_MAX)

    async def create(self) -> None:
        self._table = await self.stage.create_table("registers", {"value": kudu.int64})
        [self._tablet] = self.stage.tablets["registers"]

    def clients(self) -> list[tuple[Step, float]]:
        read = self.stage.cluster.tservers if self.stage.exact_reads else []
        return [*((partial(self._write, client), 0.5) for client in range(WRITERS)),
                *((partial(self._try_to_read, server), 0.25) for server in read)]

    async def _write(self, client: int) -> None:
        kind, key = self.random.choice(list(REFUSALS)), self.random.choice(KEYS)
        row = {"key": key} if kind is RowOp.DELETE else {"key": key, "value": next(self._values)}
        began = time.monotonic_ns()
        refused = await self.stage.write(self._table, [(kind, row)])
        if refused and refused[0].code != REFUSALS[kind]:
            raise Broken(f"{kind.name} of {row} was refused: {refused}")
        self.history.append(Operation(client, kind.name.lower(), key, row.get("value", ABSENT), bool(refused), began,
                                      time.monotonic_ns()))
        self.acknowledged += 1

    async def _try_to_read(self, server: Server) -> None:
        # A read is given up early, so that a paused leader wakes up to one that began after its successor's writes.
        with contextlib.suppress(TimeoutError, *NO_RESPONSE):
            async with asyncio.timeout(self.random.uniform(0.1, 1.0)):      # wait_for() may swallow the round's end
                await self._read(server)

    async def _read(self, server: Server) -> None:
        began = time.monotonic_ns()
        at, rows = await self.stage.read(server, self._tablet, self._table.info.client_schema)
        ended, values = time.monotonic_ns(), dict(rows)
        if len(values) != len(rows):
            raise Broken(f"{name_of(server)} has a key twice at {at}: {rows}")
        client = WRITERS + self.stage.cluster.tservers.index(server)
        self.history += [Operation(client, "read", key, values.get(key, ABSENT), False, began, ended) for key in KEYS]
        self._snapshots.append((server, at, rows))

    async def verify(self) -> None:
        members = self.stage.groups[self._tablet].members
        for server in members:
            await self.stage.until(f"a scan of the registers on {name_of(server)}", partial(self._read, server))
        for first, at, rows in self._snapshots:
            server = self.random.choice(members)
            again = await self.stage.must_read(server, self._tablet, self._table.info.client_schema, at)
            if again != rows:
                raise Broken(f"the snapshot at {at} of {self._tablet} was {rows} on {name_of(first)}, and is {again} "
                             f"on {name_of(server)}")
            self.stage.counts["snapshots repeated"] += 1
