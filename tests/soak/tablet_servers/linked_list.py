"""Chains of rows with random keys, each row linked to the one before it, across two tablets.

A step adds a link to each chain and marks an old link, which is on disk by then. One client takes the steps in turn, so
the table's exact content is known for the time after each: a snapshot of then must show it, on any replica, ever after.
"""
import contextlib
from collections.abc import Sequence
from functools import partial
from random import Random

import kudu_storage.client as kudu
from kudu_storage.schema.row_codec import RowOp
from soak.harness import Broken
from soak.tablet_servers.stage import NO_RESPONSE, Stage, name_of
from soak.tablet_servers.workload import Step, Workload

CHAINS = 8
BALLAST_BYTES = 4000        # a row; it makes logs roll and memory flush. Checksums cover it, scans leave it out.
STEPS_BACK_MAX = 2000       # keeps snapshots within the history that servers keep

Link = tuple[int, int | None, int | None]       # key, the key before it, the step that marked it


def links_after(keys: Sequence[Sequence[int]]) -> set[Link]:
    """The table after the steps that added these keys. Step 2n marks the links of step n."""
    return {(key, keys[step - 1][chain] if step else None, 2 * step if 2 * step < len(keys) else None)
            for step, added in enumerate(keys) for chain, key in enumerate(added)}


def require_links(found: Sequence[Link], keys: Sequence[Sequence[int]], where: str) -> None:
    wanted, distinct = links_after(keys), set(found)
    if distinct != wanted or len(found) != len(wanted):
        missing, wrong = list(wanted - distinct), list(distinct - wanted)
        raise Broken(f"the list after {len(keys)} steps, {where}: {len(missing)} links are missing ({missing[:3]}), "
                     f"{len(wrong)} are wrong ({wrong[:3]}), {len(found) - len(distinct)} are there twice")


class LinkedList(Workload):
    def __init__(self, stage: Stage, random: Random) -> None:
        super().__init__(stage, random)
        self._keys: list[list[int]] = []    # by step and chain
        self._times: list[int] = []         # by step: a snapshot that has it, and not the next one

    async def create(self) -> None:
        self._table = await self.stage.create_table(
            "links", {"before": kudu.int64, "marked": kudu.int64, "ballast": kudu.binary}, tablets=2)
        self._columns = self._table.info.client_schema.project(["key", "before", "marked"])

    def clients(self) -> list[tuple[Step, float]]:
        return [(self._extend, 1.0), *([(self._look, 0.1)] if self.stage.exact_reads else [])]

    async def _extend(self) -> None:
        step, keys = len(self._keys), self._keys
        keys.append([self.random.getrandbits(63) for _ in range(CHAINS)])
        operations = [(RowOp.INSERT, {"key": key, "before": keys[-2][chain] if step else None,
                                      "ballast": self.random.randbytes(BALLAST_BYTES)})
                      for chain, key in enumerate(keys[-1])]
        if step % 2 == 0:
            operations += [(RowOp.UPDATE, {"key": key, "marked": step}) for key in keys[step // 2]]
        if refused := await self.stage.write(self._table, operations):
            raise Broken(f"rows of step {step} of the list were refused: {refused}")
        self._times.append(self.stage.client.cluster.latest_timestamp + 1)
        self.acknowledged += 1
        self.stage.counts["links written"] += CHAINS

    def _earlier_step(self) -> int:
        return self.random.choice(range(len(self._times))[-STEPS_BACK_MAX:])

    async def _look(self) -> None:
        if self._times:
            step = self.random.choice([len(self._times) - 1, self._earlier_step()])
            with contextlib.suppress(*NO_RESPONSE):
                await self._compare(step, self.random.randrange(self.stage.replicas))

    async def _compare(self, step: int, member: int) -> None:
        found, places = [], []
        for tablet in self.stage.tablets["links"]:
            server = self.stage.groups[tablet].members[member]
            _, rows = await self.stage.read(server, tablet, self._columns, self._times[step])
            found += rows
            places.append(f"{tablet} on {name_of(server)}")
        require_links(found, self._keys[:step + 1], f"at {self._times[step]}, from {' and '.join(places)}")
        self.stage.counts["snapshots of the list compared"] += 1

    async def verify(self) -> None:
        for member in range(self.stage.replicas):
            for step in (len(self._times) - 1, self._earlier_step()):
                await self.stage.until("a scan of the list", partial(self._compare, step, member))
        scanner = self._table.scanner().set_projected_column_names(["key", "before", "marked"]).set_fault_tolerant()
        require_links(await scanner.to_tuples(), self._keys, "as the client scans it")
