"""A master's state for one term of its leadership, and the only path by which the catalog changes.

- Changes are serialized: each holds `lock` from its first read of the catalog until it is applied. Lookups take no
  lock.
- A change is written, then applied in memory, and only then sent to tablet servers.
- A change is written only in the term in which it was decided.
May not touch: files. Runs on the event loop; work that grows with a request runs in a thread, under the lock.
"""
import asyncio
import logging
import uuid
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from consensus.raft.configuration import INITIAL_OPID_INDEX
from kudu_servers.base.server import ServerBase
from kudu_servers.master.leader.addresses import Addresses
from kudu_servers.master.leader.catalog import Catalog, Tablet
from kudu_servers.master.leader.replica_tasks import ReplicaTasks
from kudu_servers.master.leader.retrying_tasks import RetryingTasks
from kudu_servers.master.leader.signal import Signal
from kudu_servers.master.rules.column_settings import version_column_of
from kudu_servers.master.rules.entries import TableState, TabletState, in_state
from kudu_servers.master.rules.placement import shares_of
from kudu_servers.master.rules.refusals import not_leading
from kudu_servers.master.rules.reports import Known
from kudu_servers.master.state.retention_clocks import RetentionClocks
from kudu_servers.master.state.sys_catalog import CLUSTER_ID, Change, Entry, SysCatalog, entry_class
from kudu_servers.master.state.tservers import TServers
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.protos import pb
from kudu_storage.schema.partition import Partition

# A write that is in flight when the term ends is usually committed by the next leader. Its caller waits this long for
# that, since a second attempt would be refused for what the first has done.
_OUTCOME_S: Final = 3.0
_NOTIFY_BATCH_SIZE: Final = 200        # tablets; the event loop runs between two batches
_OVER: Final = "operation requested can only be executed on a leader master, but this master is no longer the leader"
_log = logging.getLogger(__name__)


def new_id() -> bytes:
    return uuid.uuid4().hex.encode()


class Leader:
    """The state of one term. `changed` is signalled after each change; setting `due` runs the background tasks early.
    """

    def __init__(self, base: ServerBase, tservers: TServers, rows: SysCatalog, clocks: RetentionClocks) -> None:
        self.flags, self.tservers, self.rows = base.flags, tservers, rows
        self.term = rows.tablet.member.raft.state.term
        self.catalog, self.lock = Catalog(clocks), asyncio.Lock()
        self.changed, self.due = Signal(), asyncio.Event()
        self.retrying = RetryingTasks(base, tservers)
        self.tasks = ReplicaTasks(base.flags, tservers, self.catalog, self.retrying, self.due.set,
                                  base.health.attempts)
        self.addresses = Addresses(self.term, tservers, self.catalog, self.retrying)
        self._writing: asyncio.Timeout | None = None
        self._is_closed = False

    @property
    def leads(self) -> bool:
        tablet = self.rows.tablet
        return not self._is_closed and tablet.is_leader and tablet.member.raft.state.term == self.term

    @property
    def cache_s(self) -> float:
        """The time for which clients may cache locations, and the absence of a range."""
        return float(self.flags["table_locations_ttl_ms"] / 1000)

    async def load(self) -> None:
        """Load everything that earlier terms wrote. Raises MasterRefusal, TabletRefusal or KuduStorageError."""
        await self.rows.tablet.until_writable()
        for kind in (Entry.CLUSTER_ID, Entry.TSERVER_STATE, Entry.TABLE, Entry.TABLET):
            if entries := await self.rows.read(kind):
                await in_thread(self.catalog.apply, [(kind, *item) for item in entries.items()])
        if not self.catalog.cluster_id:
            await self.commit([(Entry.CLUSTER_ID, CLUSTER_ID, entry_class(Entry.CLUSTER_ID)(cluster_id=new_id()))])
        for table in self.catalog.unsettled:
            for tablet in table.creating:
                self.tasks.create(tablet)

    async def close(self) -> None:
        self._is_closed = True
        if self._writing is not None:
            self._writing.reschedule(asyncio.get_running_loop().time() + _OUTCOME_S)
        await self.retrying.close()

    async def commit(self, changes: Sequence[Change]) -> None:
        """Write and apply changes, and start the tasks that follow. Hold the lock. Raises MasterRefusal."""
        if not self.leads:
            raise not_leading(_OVER)
        if not changes:
            return
        try:
            async with asyncio.timeout(None) as self._writing:
                await self.rows.write(changes)
        except TimeoutError:
            raise not_leading(_OVER) from None
        finally:
            self._writing = None
        tablets = self.catalog.tablets
        before = {key: tablets[key].known for kind, key, _ in changes if kind is Entry.TABLET and key in tablets}
        self.catalog.apply(changes)
        for number, (kind, entry_id, entry) in enumerate(changes, 1):
            if number % _NOTIFY_BATCH_SIZE == 0:
                await asyncio.sleep(0)
            if entry is not None and kind is Entry.TABLET:
                self._start_tasks(tablets[entry_id], before.get(entry_id))
                self._warn_of_ignored_versions(tablets[entry_id])
            elif entry is not None and kind is Entry.TABLE and entry.state == TableState.ALTERING:
                self.due.set()
                for tablet in self.catalog.tables[entry_id].tablets:
                    self.tasks.alter(tablet)
        self.changed.notify()

    def _warn_of_ignored_versions(self, tablet: Tablet) -> None:
        for server in map(self.tservers.by_uuid.get, () if tablet.is_gone else tablet.known.members):
            if server is not None and not server.enforces_versions and version_column_of(tablet.table.entry):
                _log.warning("%s has a replica on %s, which ignores the version column while it leads; move the "
                             "replica, or run kudu-storage 0.4 or newer there", tablet, server)

    def _start_tasks(self, tablet: Tablet, before: Known | None) -> None:
        if before is not None and before.members:
            for server in before.members:
                if tablet.is_gone or server not in tablet.known.members:
                    # A tablet copy that is in flight may bring the new configuration.
                    self.tasks.delete(tablet, server, tablet.known.config_index)
        elif tablet.entry.state == TabletState.CREATING:
            self.tasks.create(tablet)

    async def placed(self, tablets: Iterable[tuple[bytes, pb.SysTabletsEntryPB]], table: pb.SysTablesEntryPB,
                     shunned: Collection[bytes] = ()) -> list[Change]:
        """Return the changes that store these PREPARING tablets, with servers for each if there are enough."""
        placer, servers = self.tasks.placer(table), dict(self.tservers.by_uuid)

        def with_servers(entry: pb.SysTabletsEntryPB) -> pb.SysTabletsEntryPB:
            shares = shares_of(entry.dimension_label, entry.table_id, Partition.from_pb(entry.partition))
            chosen = placer.place(shares, table.num_replicas, shunned=shunned)
            if chosen:
                entry = in_state(entry, TabletState.CREATING, "Sending initial creation of tablet")
                entry.ClearField("consensus_state")
                state = entry.consensus_state
                state.current_term, state.committed_config.opid_index = 0, INITIAL_OPID_INDEX
                for server in chosen:
                    state.committed_config.peers.add(permanent_uuid=server, member_type="VOTER",
                                                     last_known_addr=servers[server].registration.rpc_addresses[0])
            return entry

        return await in_thread(lambda: [(Entry.TABLET, key, with_servers(entry)) for key, entry in tablets])
