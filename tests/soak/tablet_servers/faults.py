"""What is done to a cluster. A fault begins with whole groups, aims at one of them, and ends with all servers up."""
import asyncio
import os
import signal
from collections.abc import Sequence
from random import Random

from support.real_kudu.oracle import Server

import kudu_storage.client as kudu
from kudu_storage.client.admin.membership import Membership
from kudu_storage.client.admin.single_server import CONSENSUS, TABLET_SERVER_ADMIN
from kudu_storage.client.alterer import TableChanges
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.protos import message_class
from soak.harness import Broken, paused
from soak.tablet_servers.stage import Group, NotYet, Stage, name_of
from soak.tablet_servers.workload import Workload

COPYING = ("copy_replica", "kill_during_copy", "move_replica")
KINDS = ("kill_leader", "stop_leader", "pause_leader", "kill_followers", "strand_leader", "step_down",
         "restart_everything", "alter", "kill_during_alter", *COPYING)
WRITES_OF_PROGRESS = 2      # the first one may have succeeded before the fault


def kill(servers: Sequence[Server]) -> None:
    """All at the same moment."""
    for server in servers:
        server.raise_if_ended()
        os.kill(server.pid, signal.SIGKILL)
    for server in servers:
        server.kill()


class Faults:
    """Each of KINDS is a method."""

    def __init__(self, stage: Stage, workloads: Sequence[Workload], random: Random) -> None:
        self._stage, self._workloads, self._random = stage, workloads, random

    async def progress(self) -> None:
        """Wait until every workload has had further writes acknowledged."""
        wanted = {workload: workload.acknowledged + WRITES_OF_PROGRESS for workload in self._workloads}

        async def reached() -> None:
            if behind := [type(one).__name__ for one, count in wanted.items() if one.acknowledged < count]:
                raise NotYet(f"none of {behind}")

        await self._stage.until("acknowledged writes", reached)

    def _minority_with_leader(self, group: Group) -> list[Server]:
        return [group.leader, *self._random.sample(group.followers, self._stage.replicas // 2 - 1)]

    async def _some_moment(self) -> None:
        await asyncio.sleep(self._random.uniform(0, 0.3))

    async def _go_on_without(self, servers: Sequence[Server]) -> None:
        kill(servers)
        await self.progress()
        await self._stage.start(*servers)

    # -- servers -------------------------------------------------------------------------------------------------------
    async def kill_leader(self, group: Group) -> None:
        await self._go_on_without(self._minority_with_leader(group))

    async def kill_followers(self, group: Group) -> None:
        await self._go_on_without(self._random.sample(group.followers, self._stage.replicas // 2))

    async def stop_leader(self, group: Group) -> None:
        server, process = group.leader, group.leader.process
        await asyncio.to_thread(server.stop, self._stage.patience_s)
        if server in self._stage.cluster.ours and process.returncode != 0:
            raise Broken(f"{name_of(server)} ended with {process.returncode} after SIGTERM")
        await self.progress()
        await self._stage.start(server)

    async def pause_leader(self, group: Group) -> None:
        with paused([server.pid for server in self._minority_with_leader(group)]):
            await self.progress()

    async def strand_leader(self, group: Group) -> None:
        """The leader logs writes that no follower gets. It wakes up to have them replaced, and may be killed."""
        kill(group.followers)
        await self._some_moment()
        with paused([group.leader.pid]):
            await self._stage.start(*group.followers)
            await self.progress()
        if self._random.random() < 0.5:
            kill([group.leader])
            await self._stage.start(group.leader)

    async def restart_everything(self, group: Group) -> None:
        kill(self._stage.cluster.servers)
        await self._stage.start(*self._stage.cluster.servers)

    # -- tablets -------------------------------------------------------------------------------------------------------
    async def step_down(self, group: Group) -> None:
        mode = self._random.choice(["ABRUPT", "GRACEFUL"])

        async def ask() -> None:
            await self._stage.settle()
            leader = self._stage.groups[group.tablet_id].leader
            request = message_class("kudu.consensus.LeaderStepDownRequestPB")(
                dest_uuid=leader.uuid.encode(), tablet_id=group.tablet_id.encode(), mode=mode)
            await self._stage.admin(leader).call(CONSENSUS, "LeaderStepDown", request)

        await self._stage.until("a leader that steps down", ask)

    async def alter(self, group: Group) -> None:
        """Every table gains a column that the workloads do not know, or loses it."""
        await asyncio.gather(*(self._alter(name, self._random.randrange(1000)) for name in self._stage.tablets))

    async def _alter(self, name: str, default: int) -> None:
        table = await self._stage.client.table(name)
        steps = TableChanges(table)
        if table.info.schema.find("extra") is None:
            steps.add_column("extra", kudu.int32, nullable=False, default=default)
        else:
            steps.drop_column("extra")
        await self._stage.client.cluster.catalog.alter(table.info, steps.put, Deadline(self._stage.patience_s))

    async def kill_during_alter(self, group: Group) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.alter(group))
            await asyncio.sleep(self._random.uniform(0, 0.05))
            await self.kill_leader(group)

    async def copy_replica(self, group: Group) -> Server:
        """A follower's replica is tombstoned, and its leader has it copied anew."""
        server = self._random.choice(group.followers)
        request = message_class("kudu.tserver.DeleteTabletRequestPB")(
            dest_uuid=server.uuid.encode(), tablet_id=group.tablet_id.encode(), delete_type="TABLET_DATA_TOMBSTONED")
        await self._stage.until(f"a tombstone on {name_of(server)}",
                                lambda: self._stage.admin(server).call(TABLET_SERVER_ADMIN, "DeleteTablet", request))
        return server

    async def kill_during_copy(self, group: Group) -> None:
        """The source or the target."""
        victim = self._random.choice([group.leader, await self.copy_replica(group)])
        await self._some_moment()
        kill([victim])
        await self._stage.start(victim)

    async def move_replica(self, group: Group) -> None:
        """Needs a server without the tablet."""
        source = self._random.choice(group.members)
        target = self._random.choice([server for server in self._stage.cluster.tservers if server not in group.members])
        membership = Membership(self._stage.client.cluster, group.tablet_id, self._stage.patience_s)

        async def move() -> None:
            await self._stage.settle()
            if source in self._stage.groups[group.tablet_id].members:
                await membership.move(source.uuid, target.uuid, self._stage.patience_s)

        await self._stage.until(f"a move from {name_of(source)} to {name_of(target)}", move)
