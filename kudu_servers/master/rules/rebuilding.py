"""Reconstructs the catalog's tables and tablets from what tablet servers report about their replicas. Pure.

 B1  A table keeps its ID, because tablet servers check authorization tokens against it. Kudu's servers do not report
     the ID, so their tables get a new one.
 B2  A table's tablets do not overlap. A server that was down may still have a tablet that was replaced or dropped, so
     the tablet with a leader, and then with more replicas, wins. The other one is reported and left on its servers.
 B3  The name and schema are those of the highest schema version.
 B4  Tablets are stored without members, so that the first report names them (rules/reports.P4).
 B5  Of several table IDs with one name, the one with a leader, and then with more replicas, gives the table its ID and
     schema. Tablets with another ID are left out if they do not fit it. The rest stay, because a table that was rebuilt
     under a new ID has tablets with both.
 B6  A tablet has the partition schema of the time of its creation, so only its own range's hash schema is certain.
"""
from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from kudu_servers.master.rules.entries import TableEntry, TableState, TabletEntry, TabletState
from kudu_servers.master.rules.partitions import rules_message
from kudu_storage.protos import pb
from kudu_storage.schema.partition import Partition, PartitionSchema, RangeHashSchema
from kudu_storage.schema.schema import Schema

_MESSAGE: Final = b"reconstructed by master unsafe_rebuild"
_USUAL_REPLICAS: Final = 3
_WITHOUT_DATA: Final = (2, 3)       # TabletDataState: deleted, tombstoned
# The IDs of dropped columns are unknown. A new column with such an ID would show the dropped column's old cells.
_COLUMN_ID_GAP: Final = 1000


class Reported(NamedTuple):
    """One replica, as its server lists it. `voter_count` is 0 if its Raft configuration is unknown."""

    server: str
    entry: pb.ListTabletsResponsePB.StatusAndSchemaPB
    voter_count: int = 0

    @property
    def status(self) -> pb.TabletStatusPB:
        return self.entry.tablet_status


@dataclass(slots=True)
class Rebuilt:
    """The entries by ID, and what is wrong with each replica ("" if nothing) by table name, tablet ID and server."""

    tables: dict[bytes, pb.SysTablesEntryPB] = field(default_factory=dict)
    tablets: dict[bytes, pb.SysTabletsEntryPB] = field(default_factory=dict)
    problems: dict[tuple[str, str, str], str] = field(default_factory=dict)


def rebuild(reported: Iterable[Reported], new_id: Callable[[], bytes], *, names: Collection[str] = (),
            num_replicas: int | None = None, default_version: int = 0) -> Rebuilt:
    """Reconstruct the tables with these names, or all. Without `num_replicas`, the Raft configurations decide."""
    replicas = sorted((one for one in reported if one.status.tablet_data_state not in _WITHOUT_DATA),
                      key=lambda one: one.entry.schema_version)
    newest_names = {one.status.table_id: one.status.table_name for one in replicas if one.status.table_id}
    by_name: dict[str, list[Reported]] = defaultdict(list)
    for one in replicas:
        by_name[newest_names.get(one.status.table_id, one.status.table_name)].append(one)
    rebuilt = Rebuilt()
    for name, found in by_name.items():
        if names and name not in names:
            continue
        known_id, left_out = _namesakes(found)
        left_out |= {tablet_id: f"its partition overlaps that of tablet {winner}" for tablet_id, winner in
                     _overlapping([one for one in found if one.status.tablet_id not in left_out], known_id).items()}
        kept = [one for one in found if one.status.tablet_id not in left_out]
        newest = next((one for one in reversed(kept) if one.status.table_id in ("", known_id)), kept[-1])
        table_id = known_id.encode() or new_id()
        rebuilt.tables[table_id] = TableEntry(
            name=name.encode(), state=TableState.RUNNING, state_msg=_MESSAGE, schema=newest.entry.schema,
            version=newest.entry.schema_version if newest.entry.HasField("schema_version") else default_version,
            partition_schema=_partition_schema(newest, kept), num_replicas=num_replicas or _replication_factor(kept),
            next_column_id=max(column.id for one in kept for column in one.entry.schema.columns) + _COLUMN_ID_GAP)
        for one in found:
            problem = _problem(one, newest, left_out)
            rebuilt.problems[name, one.status.tablet_id, one.server] = problem
            if not problem:
                rebuilt.tablets[one.status.tablet_id.encode()] = TabletEntry(
                    table_id=table_id, partition=one.status.partition, state=TabletState.RUNNING, state_msg=_MESSAGE,
                    consensus_state={"current_term": 0, "committed_config": {"opid_index": -1}})
    return rebuilt


def _has_leader(replicas: Iterable[Reported]) -> bool:
    return any(one.entry.role == pb.RaftPeerPB.LEADER for one in replicas)


def _namesakes(replicas: Sequence[Reported]) -> tuple[str, dict[str, str]]:
    """Return the table's ID ("" if unknown), and why tablets of other tables with its name are left out (B5).

    The replicas are sorted by schema version.
    """
    by_table: dict[str, list[Reported]] = defaultdict(list)
    for one in replicas:
        if one.status.table_id:
            by_table[one.status.table_id].append(one)

    def rank(table_id: str) -> tuple[bool, int, int, str]:
        found = by_table[table_id]
        return _has_leader(found), max(Counter(one.status.tablet_id for one in found).values()), len(found), table_id

    def shape(table_id: str) -> tuple[object, ...]:
        newest = by_table[table_id][-1]
        partitioning = newest.entry.partition_schema
        return _columns(newest), list(partitioning.hash_schema), partitioning.range_schema

    winner = max(by_table, key=rank, default="")
    return winner, {one.status.tablet_id: f"it belongs to table {table_id}, but table {winner} has this name"
                    for table_id, found in by_table.items() if shape(table_id) != shape(winner) for one in found}


def _overlapping(replicas: Sequence[Reported], table_id: str) -> dict[str, str]:
    """Return the IDs of the tablets that lose to an overlapping one, each with the winner's ID (B2)."""
    by_tablet: dict[str, list[Reported]] = defaultdict(list)
    for one in replicas:
        by_tablet[one.status.tablet_id].append(one)

    def rank(tablet_id: str) -> tuple[bool, bool, int, str]:
        found = by_tablet[tablet_id]
        return _has_leader(found), any(one.status.table_id == table_id for one in found), len(found), tablet_id

    # Ranges may have different hash schemas, so whole partition keys do not compare. An empty end is unbounded.
    ranges: list[tuple[bytes, bytes]] = []      # sorted and disjoint
    buckets: dict[tuple[bytes, bytes], dict[tuple[int, ...], str]] = {}
    winners = {}
    for tablet_id in sorted(by_tablet, key=rank, reverse=True):
        partition = Partition.from_pb(by_tablet[tablet_id][0].status.partition)
        own = partition.range_start, partition.range_end
        if own not in buckets:
            position = bisect_left(ranges, own)
            rival = next(((start, end) for start, end in ranges[max(position - 1, 0):position + 1]
                          if (not end or own[0] < end) and (not own[1] or start < own[1])), None)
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
    """Return the table's partition schema, with each range's hash schema from a tablet of that range (B6)."""
    if not any(one.entry.partition_schema.custom_hash_schema_ranges for one in replicas):
        return newest.entry.partition_schema

    def rules_of(replica: Reported) -> PartitionSchema:
        return PartitionSchema.from_pb(replica.entry.partition_schema, Schema.from_pb(replica.entry.schema))

    partitions = ((Partition.from_pb(one.status.partition), one) for one in replicas)
    by_range = {(partition.range_start, partition.range_end): one for partition, one in partitions}
    ranges = (RangeHashSchema(start, end, rules_of(by_range[start, end]).dimensions_at(start))
              for start, end in sorted(by_range))
    rules = rules_of(newest)
    return rules_message(replace(rules, range_hash_schemas=tuple(
        one for one in ranges if one.dimensions != rules.hash_dimensions)))


def _problem(replica: Reported, newest: Reported, left_out: Mapping[str, str]) -> str:
    if (reason := left_out.get(replica.status.tablet_id)) is not None:
        return f"inconsistent replica: {reason}"
    if replica.entry.schema_version == newest.entry.schema_version and _columns(replica) != _columns(newest):
        return "inconsistent replica: schema mismatch"
    return ""


def _columns(replica: Reported) -> list[tuple[int, str, int]]:
    return [(column.id, column.name, column.type) for column in replica.entry.schema.columns]


def _replication_factor(replicas: Sequence[Reported]) -> int:
    """Infer the factor from the number of voters, which is even only while a replica is being replaced."""
    voters = max(one.voter_count for one in replicas)
    return voters if voters % 2 else max(voters - 1, _USUAL_REPLICAS)
