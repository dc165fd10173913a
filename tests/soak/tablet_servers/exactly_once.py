"""Requests that are sent to all replicas at once, and again long after they got a response.

A request inserts its number twice. Carried out once, it has its second row refused; carried out again, both. Every
response to it must be the first one, with the same timestamp, whatever happened to leaders and servers in between.
"""
import asyncio
import itertools
from random import Random

from support.real_kudu.oracle import Server

from kudu_storage.common.protos import message_class
from kudu_storage.schema.row_codec import RowOp, encode_row_operations
from soak.harness import Broken
from soak.tablet_servers.stage import NO_RESPONSE, NotYet, Stage, name_of
from soak.tablet_servers.workload import Step, Workload

OPEN_MAX = 100          # the latest requests, which the client calls incomplete so that servers remember them
HEDGE_SECONDS = 0.3     # a paused server does not hold up the next attempt for longer


class ExactlyOnce(Workload):
    def __init__(self, stage: Stage, random: Random) -> None:
        super().__init__(stage, random)
        self._client_id = random.randbytes(16).hex()
        self._attempts = itertools.count()
        self._timestamps: dict[int, int] = {}       # of the first response, by request

    async def create(self) -> None:
        self._table = await self.stage.create_table("once", {})
        [self._tablet] = self.stage.tablets["once"]

    def clients(self) -> list[tuple[Step, float]]:
        return [(self._step, 0.25)]

    @property
    def _open(self) -> range:
        return range(max(0, self.acknowledged - OPEN_MAX), self.acknowledged)

    async def _step(self) -> None:
        await self._send(self.acknowledged)
        self.acknowledged += 1
        await self._send(self.random.choice(self._open))

    async def _send(self, number: int) -> None:
        under_way: set[asyncio.Task[str | None]] = set()

        async def ask_all() -> None:
            under_way.update(asyncio.create_task(self._ask(server, number)) for server in self.stage.cluster.tservers)
            done, _ = await asyncio.wait(under_way, timeout=HEDGE_SECONDS)
            under_way.difference_update(done)
            if all(troubles := await asyncio.gather(*done)):
                raise NotYet(troubles)

        try:
            await self.stage.until(f"an answer to request {number}", ask_all)
        finally:
            for task in under_way:
                task.cancel()

    async def _ask(self, server: Server, number: int) -> str | None:
        """Why there is no response, or None."""
        info = self._table.info
        rows, _ = encode_row_operations([(RowOp.INSERT, {0: number.to_bytes(8, "little")})] * 2, info.client_schema)
        request = message_class("kudu.tserver.WriteRequestPB")(tablet_id=self._tablet.encode(),
                                                               row_operations={"rows": rows})
        request.schema.ParseFromString(info.client_schema_bytes)
        request_id = message_class("kudu.rpc.RequestIdPB")(
            client_id=self._client_id, seq_no=number, first_incomplete_seq_no=self._open.start,
            attempt_no=next(self._attempts))
        try:
            reported = (await self.stage.call(server, "Write", request, request_id.SerializeToString())).message
        except NO_RESPONSE as error:
            return f"{name_of(server)}: {error}"
        self.stage.counts["answers to repeated requests"] += number in self._timestamps
        first = self._timestamps.setdefault(number, reported.timestamp)
        refused = [row.row_index for row in reported.per_row_errors]
        if (reported.timestamp, refused) != (first, [1]):
            raise Broken(f"{name_of(server)} answered request {number} to {self._tablet} with timestamp "
                         f"{reported.timestamp} and refused rows {refused}, not with {first} and [1]")
        self.stage.client.cluster.observe(first)
        return None

    async def verify(self) -> None:
        for number in self._open:
            await self._send(number)
        for server in self.stage.groups[self._tablet].members:
            rows = await self.stage.must_read(server, self._tablet, self._table.info.client_schema)
            if rows != [(number,) for number in range(self.acknowledged)]:
                raise Broken(f"{name_of(server)} has these rows of {self.acknowledged} requests: {rows}")
