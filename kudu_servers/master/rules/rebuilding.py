"""Reconstructs the catalog's tables and tablets from what tablet servers report about their replicas. Pure.

- A table keeps its ID, because tablet servers check authorization tokens against it. Kudu's servers do not report the
  ID, so their tables get a new one.
- A table's tablets do not overlap. A server that was down may still have a tablet that was replaced or dropped, so the
  tablet with a leader, and then with more replicas, wins. The other one is reported and left on its servers.
- The name and schema are those of the highest schema version.
- Tablets are stored without members, so that the first report names them.
- Tablets with different table IDs never share a table, unless the operator says that an earlier rebuild gave it a new
  ID. Of several IDs with one name, a complete one wins, then one with a leader, then one with more replicas.
- A tablet has the partition schema of the time of its creation, so only its own range's hash schema is certain.
- A tablet was dropped if it has no leader, and the servers of most of its voters have not even a tombstone of it. Only
  the deletion of a tablet leaves none. Any other choice between tablets is a guess, and is reported as one.
- A missing hash bucket gets a placeholder: a tablet that no server has, so that every client fails to read it.
- A tablet that is left out gets a marker, so that it is not adopted later: a deleted tablet whose ID derives from its
  own. With its own ID, masters would delete its replicas.
"""
import hashlib
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from kudu_servers.master.rules.entries import (
    TableEntry,
    TableState,
    TabletEntry,
    TabletState,
    copy_of,
    with_forgotten_before,
)
from kudu_servers.master.rules.partitions import rules_message
from kudu_storage.common.limits import COLUMN_ID_MAX
from kudu_storage.common.majority import is_majority
from kudu_storage.common.protos import pb
from kudu_storage.schema.coverage import has_gaps, missing_partitions, ranges_overlap
from kudu_storage.schema.partition import Partition, PartitionSchema, RangeHashSchema
from kudu_storage.schema.schema import Schema

REBUILT: Final = b"reconstructed by master unsafe_rebuild"
PLACEHOLDER: Final = b"master unsafe_rebuild found no replica of this partition"
# Ends the message of a tablet that was deleted before its table was rebuilt. Its successor may still be missing.
BEFORE_REBUILD: Final = b" (before master unsafe_rebuild)"
_USUAL_REPLICAS: Final = 3
_WITHOUT_DATA: Final = (2, 3)       # TabletDataState: deleted, tombstoned
_COLUMN_ID_GAP: Final = 1000


class Reported(NamedTuple):
    """One replica, as its server lists it.

    Attributes:
        voter_count: 0 if its Raft configuration is unknown.
        lacking_count: The voters whose servers have responded and do not know the tablet.
    """

    server: str
    entry: "pb.ListTabletsResponsePB.StatusAndSchemaPB"
    voter_count: int = 0
    lacking_count: int = 0

    @property
    def status(self) -> pb.TabletStatusPB:
        return self.entry.tablet_status


@dataclass(slots=True)
class Rebuilt:
    """The entries by ID.

    Attributes:
        markers: The entries that stand for the tablets that were left out.
        problems: What is wrong with each replica ("" if nothing), by table name, tablet ID and server.
        guesses: The table or tablet IDs that were left out although they may be the current ones, with the reason.
        shortfalls: A sentence for each table that lacks tablets, or may lack some.
    """

    tables: "dict[bytes, pb.SysTablesEntryPB]" = field(default_factory=dict)
    tablets: "dict[bytes, pb.SysTabletsEntryPB]" = field(default_factory=dict)
    markers: "dict[bytes, pb.SysTabletsEntryPB]" = field(default_factory=dict)
    problems: dict[tuple[str, str, str], str] = field(default_factory=dict)
    guesses: dict[str, str] = field(default_factory=dict)
    shortfalls: list[str] = field(default_factory=list)


def rebuild(reported: Iterable[Reported], new_id: Callable[[], bytes], *, names: Collection[str] = (),
            num_replicas: int | None = None, default_version: int = 0, absent_count: int = 0,
            unwanted: Collection[str] = (), merged: Collection[str] = (),
            unreadable: Mapping[str, str] | None = None) -> Rebuilt:
    """Reconstruct the tables with these names, or all. Without `num_replicas`, the Raft configurations decide.

    Args:
        absent_count: The number of tablet servers that are known to exist and have not listed their replicas.
        unwanted: The IDs of tables and tablets to leave out.
        merged: The names of the tables whose tablets have several table IDs.
        unreadable: By tablet ID, a server that cannot read its superblock. Such a tablet may belong to any table.
    """
    replicas = sorted((one for one in reported if one.status.tablet_data_state not in _WITHOUT_DATA),
                      key=lambda one: one.entry.schema_version)
    newest_names = {one.status.table_id: one.status.table_name for one in replicas if one.status.table_id}
    by_name: dict[str, list[Reported]] = defaultdict(list)
    for one in replicas:
        by_name[newest_names.get(one.status.table_id, one.status.table_name)].append(one)
    accounted = {*unwanted, *(one.status.tablet_id for one in replicas)}
    rebuilt = Rebuilt(shortfalls=[
        f"Tablet {tablet_id} is missing until {server} can read its metadata; that server's log says why it cannot. "
        "Scans of its table may leave out its rows without an error."
        for tablet_id, server in sorted((unreadable or {}).items()) if tablet_id not in accounted])
    for name, found in by_name.items():
        if names and name not in names:
            continue
        table = _Table(name, found)
        table.leave_out_obsolete(unwanted)
        if table.kept:
            table.choose_id(is_merged=name in merged, has_all_servers=not absent_count)
            table.leave_out_overlapping()
            table.leave_out_other_schemas()
            table_id, entry = table.id.encode() or new_id(), table.entry(num_replicas, default_version)
            missing = _missing(table.kept, entry.partition_schema, entry.schema)
            rebuilt.tables[table_id] = with_forgotten_before(entry, 0)
            rebuilt.tablets |= {one.status.tablet_id.encode(): found_tablet(table_id, one.status.partition)
                                for one in table.kept}
            rebuilt.tablets |= {new_id(): placeholder(table_id, partition) for partition in missing}
            rebuilt.markers |= {marker_id(one.status.tablet_id.encode()): _marker(table_id, one.status) for one in found
                                if one.status.table_id.encode() == table_id
                                and one.status.tablet_id.encode() not in rebuilt.tablets}
            if missing:
                rebuilt.shortfalls.append(f"Table {name!r} lacks {len(missing)} tablet(s), whose scans will fail.")
            if absent_count >= _replication_factor(table.kept) and has_gaps(map(_partition, table.kept)):
                rebuilt.shortfalls.append(f"Table {name!r} may lack range partitions that only absent servers have. "
                                          "Its scans would leave out their rows without an error.")
        rebuilt.guesses |= table.guesses
        rebuilt.problems |= {(name, one.status.tablet_id, one.server): table.problem(one) for one in found}
    return rebuilt


def found_tablet(table_id: bytes, partition: pb.PartitionPB, why: bytes = REBUILT) -> pb.SysTabletsEntryPB:
    """Return the entry of a tablet whose members are not known yet."""
    return TabletEntry(table_id=table_id, partition=partition, state=TabletState.RUNNING, state_msg=why,
                       consensus_state={"current_term": 0, "committed_config": {"opid_index": -1}})


def placeholder(table_id: bytes, partition: Partition) -> pb.SysTabletsEntryPB:
    """Return the entry that stands for a missing tablet."""
    return found_tablet(table_id, pb.PartitionPB(hash_buckets=partition.hash_buckets, partition_key_end=partition.end,
                                                 partition_key_start=partition.start), PLACEHOLDER)


def marker_id(tablet_id: bytes) -> bytes:
    """Return the ID of the entry which records that this tablet was left out."""
    return hashlib.sha256(b"left out " + tablet_id).hexdigest()[:32].encode()


def _marker(table_id: bytes, status: pb.TabletStatusPB) -> pb.SysTabletsEntryPB:
    entry = found_tablet(table_id, status.partition, f"stands for left-out tablet {status.tablet_id}".encode())
    entry.state = TabletState.DELETED
    return from_before_rebuild(entry)


def from_before_rebuild(deleted: pb.SysTabletsEntryPB) -> pb.SysTabletsEntryPB:
    """Return a copy of a deleted tablet's entry that does not keep an overlapping tablet from being adopted."""
    entry = copy_of(deleted)
    entry.state_msg = entry.state_msg.removesuffix(BEFORE_REBUILD) + BEFORE_REBUILD
    return entry


class _Table:
    """Narrows the replicas with one table name, which are sorted by schema version, down to those of one table."""

    def __init__(self, name: str, replicas: list[Reported]) -> None:
        self.kept, self.id = replicas, ""
        self.guesses: dict[str, str] = {}
        self._name = name
        self._problems: dict[tuple[str, str], str] = {}

    def problem(self, replica: Reported) -> str:
        return self._problems.get((replica.status.tablet_id, replica.server), "")

    def _leave_out(self, replicas: Iterable[Reported], reason: str) -> None:
        self._problems |= {(one.status.tablet_id, one.server): f"inconsistent replica: {reason}" for one in replicas}

    def _narrow(self) -> None:
        self.kept = [one for one in self.kept if not self.problem(one)]

    def leave_out_obsolete(self, unwanted: Collection[str]) -> None:
        for tablet_id, found in _by_tablet(self.kept).items():
            if tablet_id in unwanted or found[0].status.table_id in unwanted:
                self._leave_out(found, "it was named in --leave_out")
            elif not _has_leader(found) and all(one.lacking_count and is_majority(one.lacking_count, one.voter_count)
                                                for one in found):  # Only a deletion leaves not even a tombstone.
                self._leave_out(found, "its tablet was dropped, since most of its voters no longer know it")
        self._narrow()

    def choose_id(self, *, is_merged: bool, has_all_servers: bool) -> None:
        """Choose the table's ID among those that the servers report. It stays empty if they report none."""
        by_table: dict[str, list[Reported]] = defaultdict(list)
        for one in self.kept:
            if one.status.table_id:
                by_table[one.status.table_id].append(one)

        def is_complete(table_id: str) -> bool:
            found = by_table[table_id]
            return not _missing(found, _partition_schema(found[-1], found), found[-1].entry.schema)

        def rank(table_id: str) -> tuple[bool, bool, int, int, str]:
            found = by_table[table_id]
            return (is_complete(table_id), _has_leader(found), max(map(len, _by_tablet(found).values())), len(found),
                    table_id)

        def shape(table_id: str) -> tuple[object, ...]:
            newest = by_table[table_id][-1]
            partitioning = newest.entry.partition_schema
            return _columns(newest), list(partitioning.hash_schema), partitioning.range_schema

        self.id = max(by_table, key=rank, default="")
        for table_id, found in by_table.items():
            if table_id == self.id or (is_merged and shape(table_id) == shape(self.id)):
                continue
            self._leave_out(found, f"it belongs to table {table_id}, but table {self.id} has this name")
            if not has_all_servers or is_complete(table_id) or not is_complete(self.id):
                self.guesses[table_id] = (f"Two tables are named {self._name!r}: {self.id} on "
                                          f"{_servers(by_table[self.id])}, and {table_id} on {_servers(found)}.")
        self._narrow()

    def leave_out_overlapping(self) -> None:
        by_tablet = _by_tablet(self.kept)
        for tablet_id, winner in _overlapping(by_tablet, self.id).items():
            self._leave_out(by_tablet[tablet_id], f"its partition overlaps that of tablet {winner}")
            self.guesses[tablet_id] = (f"Two tablets of table {self._name!r} overlap: {winner} on "
                                       f"{_servers(by_tablet[winner])}, and {tablet_id} on "
                                       f"{_servers(by_tablet[tablet_id])}.")
        self._narrow()

    def leave_out_other_schemas(self) -> None:
        """One version of a table has one schema, so these replicas are corrupt or belong to another table."""
        newest, before = self._newest(), _by_tablet(self.kept)
        self._leave_out((one for one in self.kept if one.entry.schema_version == newest.entry.schema_version
                         and _columns(one) != _columns(newest)), "schema mismatch")
        self._narrow()
        for tablet_id in before.keys() - _by_tablet(self.kept).keys():
            self.guesses[tablet_id] = (f"Two tablets of table {self._name!r} have different columns: "
                                       f"{newest.status.tablet_id} on {newest.server}, and {tablet_id} on "
                                       f"{_servers(before[tablet_id])}.")

    def _newest(self) -> Reported:
        return next((one for one in reversed(self.kept) if one.status.table_id in ("", self.id)), self.kept[-1])

    def entry(self, num_replicas: int | None, default_version: int) -> pb.SysTablesEntryPB:
        newest, kept = self._newest(), self.kept
        return TableEntry(
            name=self._name.encode(), state=TableState.RUNNING, state_msg=REBUILT, schema=newest.entry.schema,
            version=newest.entry.schema_version if newest.entry.HasField("schema_version") else default_version,
            partition_schema=_partition_schema(newest, kept), num_replicas=num_replicas or _replication_factor(kept),
            next_column_id=_unused_column_id(kept))


def _unused_column_id(replicas: Sequence[Reported]) -> int:
    """The IDs of dropped columns are unknown, and a new column with one would get the old cells, also from backups.

    An earlier rebuild has left the same gap after the IDs in use. But each alteration since has raised the version.
    """
    highest = max(column.id for one in replicas for column in one.entry.schema.columns)
    version = max(one.entry.schema_version for one in replicas)
    return int(max(highest, min(version * _COLUMN_ID_GAP, COLUMN_ID_MAX // 2))) + _COLUMN_ID_GAP


def _has_leader(replicas: Iterable[Reported]) -> bool:
    return any(one.entry.role == pb.RaftPeerPB.LEADER for one in replicas)


def _by_tablet(replicas: Iterable[Reported]) -> dict[str, list[Reported]]:
    by_tablet: dict[str, list[Reported]] = defaultdict(list)
    for one in replicas:
        by_tablet[one.status.tablet_id].append(one)
    return by_tablet


def _servers(replicas: Iterable[Reported]) -> str:
    return " and ".join(sorted({one.server for one in replicas}))


def _partition(replica: Reported) -> Partition:
    return Partition.from_pb(replica.status.partition)


def _missing(replicas: Iterable[Reported], rules: pb.PartitionSchemaPB, schema: pb.SchemaPB) -> list[Partition]:
    if not rules.hash_schema:
        return []
    return missing_partitions(PartitionSchema.from_pb(rules, Schema.from_pb(schema)), map(_partition, replicas))


def _overlapping(by_tablet: Mapping[str, Sequence[Reported]], table_id: str) -> dict[str, str]:
    """Return the IDs of the tablets that lose to an overlapping one, each with the winner's ID."""
    def rank(tablet_id: str) -> tuple[bool, bool, int, str]:
        found = by_tablet[tablet_id]
        return _has_leader(found), any(one.status.table_id == table_id for one in found), len(found), tablet_id

    # Ranges may have different hash schemas, so whole partition keys do not compare. An empty end is unbounded.
    ranges: list[tuple[bytes, bytes]] = []      # sorted and disjoint
    buckets: dict[tuple[bytes, bytes], dict[tuple[int, ...], str]] = {}
    winners = {}
    for tablet_id in sorted(by_tablet, key=rank, reverse=True):
        partition = _partition(by_tablet[tablet_id][0])
        own = partition.range_bounds
        if own not in buckets:
            position = bisect_left(ranges, own)
            rival = next((one for one in ranges[max(position - 1, 0):position + 1] if ranges_overlap(one, own)), None)
            if rival is not None:
                winners[tablet_id] = next(iter(buckets[rival].values()))
                continue
            ranges.insert(position, own)
            buckets[own] = {}
        first_bucket, first_id = next(iter(buckets[own].items()), (partition.hash_buckets, tablet_id))
        winner = first_id if len(first_bucket) != len(partition.hash_buckets) else \
            buckets[own].setdefault(partition.hash_buckets, tablet_id)
        if winner != tablet_id:
            winners[tablet_id] = winner
    return winners


def _partition_schema(newest: Reported, replicas: Sequence[Reported]) -> pb.PartitionSchemaPB:
    """Return the table's partition schema, with each range's hash schema from a tablet of that range."""
    if not any(one.entry.partition_schema.custom_hash_schema_ranges for one in replicas):
        return newest.entry.partition_schema

    def rules_of(replica: Reported) -> PartitionSchema:
        return PartitionSchema.from_pb(replica.entry.partition_schema, Schema.from_pb(replica.entry.schema))

    partitions = ((_partition(one), one) for one in replicas)
    by_range = {partition.range_bounds: one for partition, one in partitions}
    ranges = (RangeHashSchema(start, end, rules_of(by_range[start, end]).dimensions_at(start))
              for start, end in sorted(by_range))
    rules = rules_of(newest)
    return rules_message(replace(rules, range_hash_schemas=tuple(
        one for one in ranges if one.dimensions != rules.hash_dimensions)))


def _columns(replica: Reported) -> list[tuple[int, str, int]]:
    return [(column.id, column.name, column.type) for column in replica.entry.schema.columns]


def _replication_factor(replicas: Sequence[Reported]) -> int:
    """Infer the factor from the number of voters, which is even only while a replica is being replaced."""
    voters = max(one.voter_count for one in replicas)
    return voters if voters % 2 else max(voters - 1, _USUAL_REPLICAS)
