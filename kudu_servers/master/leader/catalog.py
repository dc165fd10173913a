"""The tables and tablets in memory, with indexes that keep lookups and background passes short.

- Entries change only through apply(), after they were written. An entry is replaced, never modified in place.
- Deleted tables and tablets are kept, so that a server that comes back is told to delete its replicas.
May not touch: files, sockets.
"""
import time
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable
from typing import Any, Final

from kudu_servers.base.generic import printable
from kudu_servers.master.rules.entries import CREATING_STATES, GONE, MAINTENANCE_MODE, TableState, is_soft_deleted
from kudu_servers.master.rules.placement import shares_of
from kudu_servers.master.rules.rebuilding import REBUILT
from kudu_servers.master.rules.refusals import MasterRefusal, quoted, table_not_found
from kudu_servers.master.rules.replication import ReportedReplica
from kudu_servers.master.rules.reports import Known
from kudu_servers.master.rules.tables import for_clients
from kudu_servers.master.state.retention_clocks import RetentionClocks
from kudu_servers.master.state.sys_catalog import Change, Entry
from kudu_storage.common.protos import pb
from kudu_storage.schema.partition import Partition

_NO_SERVERS: frozenset[bytes] = frozenset()
_RUNNING: Final = 1     # TabletStatePB
_COPYING: Final = 0     # TabletDataState


class Table:
    """A table's catalog entry and its tablets.

    Attributes:
        creating: The tablets that have not had a leader yet.
        by_range: All tablets, also deleted ones, by the start and end of their range.
        policy_error: Why the last attempt to apply its range policy failed.
    """

    def __init__(self, table_id: bytes, entry: pb.SysTablesEntryPB) -> None:
        self.id, self.entry = table_id, entry
        self.creating: set[Tablet] = set()
        self.progress_at = 0.0      # when one of those last changed
        self.by_range: dict[tuple[bytes, bytes], list[Tablet]] = {}
        self.policy_error: str | None = None
        self._tablets: set[Tablet] = set()
        self._in_order: list[Tablet] | None = None
        # With the entry that it was computed from.
        self._layout: tuple[pb.SysTablesEntryPB, tuple[pb.SchemaPB, pb.PartitionSchemaPB]] | None = None

    def __str__(self) -> str:
        return f"table {self.name!r} ({printable(self.id)})"

    @property
    def name(self) -> str:
        return printable(self.entry.name)

    @property
    def is_removed(self) -> bool:
        return bool(self.entry.state == TableState.REMOVED)

    @property
    def layout(self) -> tuple[pb.SchemaPB, pb.PartitionSchemaPB]:
        """The schema and partition schema that clients get.

        The schema does not change while a tablet is being created. So replicas that are created before and after an
        alteration decode the first rows of their log alike.
        """
        if self._layout is None or self._layout[0] is not self.entry:
            self._layout = self.entry, for_clients(self.entry)
        return self._layout[1]

    @property
    def tablets(self) -> list[Tablet]:
        """The tablets that are not deleted, ordered by partition key."""
        if self._in_order is None:
            self._in_order = sorted(self._tablets, key=lambda tablet: tablet.partition.start)
        return self._in_order

    @property
    def newest_label(self) -> str | None:
        """The dimension label of the last range, if it has one."""
        last = max(self._tablets, key=lambda tablet: tablet.partition.range_start, default=None)
        return None if last is None else last.entry.dimension_label or None

    def note(self, tablet: Tablet) -> None:
        is_creating = not tablet.is_gone and tablet.entry.state in CREATING_STATES
        if is_creating or tablet in self.creating:
            self.progress_at = time.monotonic()
        _keep_if(self.creating, tablet, is_creating)
        if tablet.is_gone == (tablet in self._tablets):
            _keep_if(self._tablets, tablet, not tablet.is_gone)
            self._in_order = None


class Tablet:
    """A tablet's catalog entry, which determines `known` and `is_gone`, and what was reported of it in this term."""

    __slots__ = ("copying", "degraded_at", "disk_bytes", "entry", "failed", "id", "incoming", "is_gone", "known",
                 "last_healthy_report", "not_running", "partition", "replicas", "retried_at", "retry_pause_s",
                 "row_count", "shunned", "table", "version")

    def __init__(self, tablet_id: bytes, table: Table, entry: pb.SysTabletsEntryPB) -> None:
        self.id, self.table, self.entry = tablet_id, table, entry
        self.partition = Partition.from_pb(entry.partition)
        self.known, self.is_gone = Known(0, b"", -1, ()), False
        self.version = -1                   # the newest schema version that a replica has reported
        self.disk_bytes = 0
        self.row_count: int | None = 0      # None if its leader reports no row count
        self.replicas: list[ReportedReplica] = []  # as the leader reported them; kept only while they need repair
        self.last_healthy_report: tuple[int, bytes] | None = None   # its schema version and consensus state
        self.incoming = b""                 # the server that is being added
        self.failed = _NO_SERVERS           # servers that report their replica's failure
        self.shunned = _NO_SERVERS          # servers that failed to create or keep a replica
        self.retried_at = self.retry_pause_s = 0.0      # when one of them last got a replica, and the backoff from then
        # Only the pages read the following.
        self.not_running = _NO_SERVERS      # servers that report their replica in another state than RUNNING
        self.copying = _NO_SERVERS          # those of them that are receiving a tablet copy
        self.degraded_at = 0.0              # the Unix time since which reports have shown a problem, or 0

    def __str__(self) -> str:
        return f"T {printable(self.id)} of {self.table.name!r}"

    def note_state(self, server: bytes, report: pb.ReportedTabletPB) -> None:
        """Record whether a server's replica is running."""
        is_running = report.state == _RUNNING
        if is_running and server not in self.not_running:
            return
        is_copying = report.HasField("tablet_data_state") and report.tablet_data_state == _COPYING
        is_wanted = not is_running and (is_copying or server in self.known.members)     # and not an evicted one
        self.not_running = (self.not_running - {server} | ({server} if is_wanted else set())) or _NO_SERVERS
        self.copying = (self.copying - {server} | ({server} if is_wanted and is_copying else set())) or _NO_SERVERS
        self.note_health()

    def note_health(self) -> None:
        """Update `degraded_at` after a report."""
        has_problem = self.replicas or not self.known.leader or not self.not_running.isdisjoint(self.known.members)
        self.degraded_at = (self.degraded_at or time.time()) if has_problem else 0.0


class Catalog:
    """All tables and tablets.

    Attributes:
        by_name: The tables that are not removed.
        unsettled: The tables that are being created or altered, or are soft-deleted and will expire.
        retention_clocks: The clocks of the tables that have a range policy.
        deleted: The time of deletion of each deleted entry.
        by_address: For each server, the addresses that Raft configurations have for it, with their tablets.
        rebuilt: The IDs of the tables that come from `master unsafe_rebuild`.
        examined: The unknown tablets of which it was decided in this term whether they belong to such a table.
        load: The replica counts that the placement policy uses.
    """

    def __init__(self, retention_clocks: RetentionClocks | None = None) -> None:
        self.tables: dict[bytes, Table] = {}
        self.tablets: dict[bytes, Tablet] = {}
        self.by_name: dict[bytes, Table] = {}
        self.unsettled: set[Table] = set()
        self.retention_clocks = retention_clocks or RetentionClocks()
        self.deleted: dict[tuple[Entry, bytes], int] = {}
        self.in_maintenance: set[bytes] = set()
        self.load: defaultdict[Hashable, Counter[bytes]] = defaultdict(Counter)
        self.by_address: dict[bytes, dict[tuple[str, int], set[Tablet]]] = {}
        self.rebuilt: set[bytes] = set()
        self.examined: set[bytes] = set()
        self.cluster_id = ""

    def find(self, identifier: pb.TableIdentifierPB, *, or_soft_deleted: bool = True,
             or_removed: bool = False) -> Table:
        """Return a table, or raise MasterRefusal. With `or_soft_deleted`, a name finds a soft-deleted table too."""
        has_name, name = identifier.HasField("table_name"), printable(identifier.table_name).encode()
        if identifier.HasField("table_id"):
            table = self.tables.get(identifier.table_id)
        elif has_name:
            table = self.by_name.get(name)
            if table is not None and not or_soft_deleted and is_soft_deleted(table.entry):
                table = None
        else:
            raise MasterRefusal("missing table ID or table name")
        if table is None or (has_name and table.entry.name != name):
            raise table_not_found(f"the table does not exist: {quoted(identifier)}")
        if table.is_removed and not or_removed:
            raise table_not_found(f"table {table.name} was deleted: {printable(table.entry.state_msg)}")
        return table

    def apply(self, changes: Iterable[Change]) -> None:
        """Apply changes that have been written. A table must come before its tablets."""
        for kind, entry_id, entry in changes:
            if kind is Entry.TSERVER_STATE:
                _keep_if(self.in_maintenance, entry_id, entry is not None and entry.state == MAINTENANCE_MODE)
            elif kind is Entry.CLUSTER_ID:
                self.cluster_id = entry.cluster_id
            elif entry is None:
                self._forget(kind, entry_id)
            elif kind is Entry.TABLE:
                self._put_table(entry_id, entry)
            elif entry.table_id in self.tables:     # Kudu may forget a table before its deleted tablets
                self._put_tablet(entry_id, entry)

    def expect(self, tablet: Tablet, server: bytes) -> None:
        """Count a replica that is being added at once, or all tablets of a dead server would go to the same server."""
        self._count(tablet, -1)
        tablet.incoming = server
        self._count(tablet, 1)

    def _forget(self, kind: Entry, entry_id: bytes) -> None:
        del self.deleted[kind, entry_id]
        if kind is Entry.TABLE:
            del self.tables[entry_id]
            return
        tablet = self.tablets.pop(entry_id)
        by_range, bounds = tablet.table.by_range, tablet.partition.range_bounds
        by_range[bounds].remove(tablet)
        if not by_range[bounds]:
            del by_range[bounds]

    def _put_table(self, table_id: bytes, entry: pb.SysTablesEntryPB) -> None:
        table = self.tables.setdefault(table_id, Table(table_id, entry))
        if self.by_name.get(table.entry.name) is table:
            del self.by_name[table.entry.name]
        table.entry = entry
        if table.is_removed:
            self.deleted[Entry.TABLE, table_id] = entry.delete_timestamp
        elif entry.name not in self.by_name or not is_soft_deleted(entry):      # Kudu lets a rename take such a name
            self.by_name[entry.name] = table
        self._note(table)
        self.retention_clocks.note(table_id, entry)

    def _put_tablet(self, tablet_id: bytes, entry: pb.SysTabletsEntryPB) -> None:
        tablet = self.tablets.get(tablet_id)
        if tablet is None:
            tablet = self.tablets[tablet_id] = Tablet(tablet_id, self.tables[entry.table_id], entry)
            tablet.table.by_range.setdefault(tablet.partition.range_bounds, []).append(tablet)
        if entry.state_msg == REBUILT:
            self.rebuilt.add(entry.table_id)
        known, is_gone = Known.of(entry.consensus_state), entry.state in GONE or tablet.table.is_removed
        before, tablet.entry, tablet.last_healthy_report = tablet.entry, entry, None
        if (known, is_gone) != (tablet.known, tablet.is_gone):
            self._index_addresses(tablet, before, False)
            self._index_addresses(tablet, entry, not is_gone)
            self._count(tablet, -1)
            if tablet.failed:       # An evicted replica may never be reported again.
                tablet.failed -= {*tablet.known.members} - {*known.members}
            tablet.known, tablet.is_gone, tablet.incoming, tablet.replicas = known, is_gone, b"", []
            self._count(tablet, 1)
        if is_gone:
            self.deleted[Entry.TABLET, tablet_id] = entry.delete_timestamp
        tablet.table.note(tablet)
        self._note(tablet.table)

    def _note(self, table: Table) -> None:
        _keep_if(self.unsettled, table,
                 bool(table.creating) or table.entry.state in (TableState.ALTERING, TableState.SOFT_DELETED))

    def _index_addresses(self, tablet: Tablet, entry: pb.SysTabletsEntryPB, is_wanted: bool) -> None:
        for peer in entry.consensus_state.committed_config.peers:
            addresses = self.by_address.setdefault(peer.permanent_uuid, {})
            address = peer.last_known_addr.host, peer.last_known_addr.port
            _keep_if(addresses.setdefault(address, set()), tablet, is_wanted and peer.HasField("last_known_addr"))
            if not addresses[address]:
                del addresses[address]
            if not addresses:
                del self.by_address[peer.permanent_uuid]

    def _count(self, tablet: Tablet, step: int) -> None:
        if tablet.is_gone or not tablet.known.members:
            return
        for share in shares_of(tablet.entry.dimension_label, tablet.table.id, tablet.partition):
            counts = self.load[share]
            for server in filter(None, (*tablet.known.members, tablet.incoming)):
                counts[server] += step
                if not counts[server]:
                    del counts[server]
            if not counts:
                del self.load[share]


def _keep_if(members: set[Any], member: object, is_wanted: bool) -> None:
    (members.add if is_wanted else members.discard)(member)
