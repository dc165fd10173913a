"""Replicas of one tablet in this process, each with its own directory and socket, and no master."""
import asyncio
import contextlib
from dataclasses import replace

from support.tablet.write_requests import SCHEMA, TABLET, fill_config
from support.waiting import WAIT_S, Seldom, until

from consensus.raft.inputs import Quiesce
from consensus.raft.messages import RunElection
from consensus.raft.timing import MS, TABLET_TIMING
from consensus.transport import Endpoint, TransportOptions
from kudu_servers.tablet_replica import responses
from kudu_servers.tablet_replica.bootstrap import open_tablet
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tablet_replica.shared import Shared, TabletOptions
from kudu_servers.tserver.services import write_handler
from kudu_storage._native.base import HybridClock
from kudu_storage.common.protos import message_class
from kudu_storage.fs.consensus_metadata import write_consensus_metadata
from kudu_storage.fs.file_system import format_file_system, server_instance
from kudu_storage.fs.roots import server_roots
from kudu_storage.fs.superblock import write_superblock
from kudu_storage.fs.tenancy import open_tenant
from kudu_storage.rpc import Channel
from kudu_storage.rpc.proxy import CallOptions, Proxy
from kudu_storage.rpc.services import Service
from kudu_storage.tablet.scans.scanner import scan_view
from kudu_storage.tablet.scheduler import Scheduler

SERVICE = "kudu.tserver.TabletServerService"
# Tests say who leads: a loaded machine must not change that.
OPTIONS = TabletOptions(log={"segment_size": "16KiB", "compression": "none"}, maintenance=False,
                        timing=replace(TABLET_TIMING, heartbeat_us=50 * MS, election_timeout_us=20_000 * MS))
PATIENT = TransportOptions(update_timeout_s=WAIT_S, vote_timeout_s=WAIT_S)


def lay_out(roots, members, schema=SCHEMA, **fields):
    """The files of a new replica."""
    consensus = message_class("kudu.consensus.ConsensusMetadataPB")(current_term=0)
    fill_config(consensus.committed_config, members)
    write_consensus_metadata(roots.metadata_root / "consensus-meta" / TABLET, consensus)
    superblock = message_class("kudu.tablet.TabletSuperBlockPB")(
        tablet_id=TABLET.encode(), table_id=b"0" * 32, table_name="t", last_durable_mrs_id=-1, schema_version=0,
        tablet_data_state=1, supports_live_row_count=True, extra_config={},
        **{"partition": {}, "partition_schema": {}, **fields})
    schema.to_pb(superblock.schema)
    with open_tenant(roots) as tenant:
        superblock.data_dir_group.uuids.extend(uuid.encode() for uuid in tenant.blocks.create_group(1))
    write_superblock(roots.metadata_root / "tablet-meta" / TABLET, superblock)


def rows_of(rows):
    return [row for block in scan_view(rows.view, rows.view.layout, rows.latest(), ordered=True)
            for row in block.to_tuples()]


class Node:
    """A server with one replica. It keeps its socket while the replica is closed."""

    def __init__(self, directory, options=OPTIONS):
        self.roots = server_roots(directory)
        format_file_system(self.roots)
        self.uuid = server_instance(self.roots).uuid
        self.endpoint = Endpoint(self.uuid, "127.0.0.1:0", options=PATIENT)
        self.endpoint.registry.add(Service(SERVICE, {"Write": write_handler(self._running)}))
        self.endpoint.service.why_absent = lambda _: responses.not_running("closed")
        self.shared = Shared(self.roots, self.endpoint, HybridClock(), Scheduler(), cache_bytes=1 << 20,
                             options=options)
        self.endpoint.registry.add(self.shared.heartbeats.service())
        self.tablet = None
        self.group = [self]

    def _running(self, _):
        return self.tablet

    async def __aenter__(self):
        await self.endpoint.start()
        self.channel = Channel(*self.endpoint.server.addresses[0])
        return self

    async def __aexit__(self, *_):
        if self.tablet is not None:
            await self.tablet.close()
        await self.channel.close()
        await self.endpoint.stop()
        self.shared.close()

    async def open(self):
        """Closed first, if it is open."""
        if self.tablet is not None:
            await self.tablet.close()
        opened = await asyncio.to_thread(open_tablet, self.shared, TABLET)
        self.tablet = ReplicatedTablet(self.shared, opened, copier=None, on_change=lambda _: None)
        await self.tablet.start()
        self.tablet.member.driver.feed(Quiesce(len(self.group) > 1))

    async def lead(self):
        """Until it leads and has applied its whole log. No other stands from here on, so none can depose it."""
        for node in self.group:
            if node.tablet.status() is not None:
                node.tablet.member.driver.feed(Quiesce(node is not self))
        member, seldom = self.tablet.member, Seldom()

        def leads():
            if not self.tablet.is_leader and seldom.is_due():
                member.driver.feed(RunElection())
            return self.tablet.is_leader and self.applied == member.raft.state.terms.last_index

        await until(leads)

    async def write(self, request, request_id=b""):
        options = CallOptions(timeout_s=WAIT_S, request_id=request_id)
        return (await Proxy(self.channel, SERVICE).call("Write", request, options)).message

    async def flush_and_collect(self):
        self.tablet.update_log_retention()
        await asyncio.to_thread(self.tablet.store.maintenance.flush_memory)
        await asyncio.to_thread(self.tablet.store.kept.collect_log)

    @property
    def applied(self):
        return self.tablet.member.machine.applied

    @property
    def log(self):
        return self.tablet.store.log

    def rows(self):
        return rows_of(self.tablet.rows)


@contextlib.asynccontextmanager
async def group(directory, count=3, schema=SCHEMA, options=OPTIONS, **fields):
    """Nodes whose replicas run; the first one leads."""
    async with contextlib.AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(Node(directory / str(n), options)) for n in range(count)]
        for node in nodes:
            node.group = nodes
            lay_out(node.roots, {other.uuid: other.endpoint.address for other in nodes}, schema, **fields)
        await asyncio.gather(*[node.open() for node in nodes])
        await nodes[0].lead()
        await level(*nodes)
        yield nodes


async def level(*nodes):
    await until(lambda: all(node.applied == nodes[0].log.last.index for node in nodes))
