"""`Directories`: the tables in servers' directories, as a Catalog of the scan interface.

- Nothing is created, locked or changed, so the servers may be running.
- Each query reads the files as they are then. Replayed tablets are kept for as long as their files do not change.
"""
import datetime
import functools
import logging
import os
import threading
from collections import Counter, defaultdict
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any, Self

from kudu_storage._native.stores import BlockCache
from kudu_storage.common.arguments import path
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.common.limits import BLOCK_CACHE_BYTES
from kudu_storage.common.process.forks import PerProcess
from kudu_storage.embedded.directories.catalog import read_catalog
from kudu_storage.embedded.directories.replicas import (
    ReplaySettings,
    ReplicaOnDisk,
    find_replicas,
    metadata_stamp,
    replica_stamp,
)
from kudu_storage.embedded.directories.scan_source import CurrentSource, LazyTablet, TableSource, missing_text
from kudu_storage.embedded.directories.servers import Server, find_servers
from kudu_storage.embedded.directories.table import DirectoryTable
from kudu_storage.embedded.directories.tables import layout_by_catalog, layout_by_replicas, newest
from kudu_storage.errors import InvalidArgument, NotFound, TabletClosed
from kudu_storage.fs.files.layout import CATALOG_TABLET
from kudu_storage.table.history import checked_history_seconds
from kudu_storage.table.sql.connection import Database, SqlConnection
from kudu_storage.table.sql.lost_effects import run_alone
from kudu_storage.table.sql.source import Source
from kudu_storage.tablet.backends.view import SharedBlocks

_log = logging.getLogger(__name__)


class Directories:
    """The tables in the directories of stopped or running servers, or of embedded tablets. It only reads.

    Warnings go to the logger `kudu_storage.directories`.

    Args:
        *directories: The WAL, metadata and data directories of tablet servers and masters, in any order, or
            directories that hold them.
        allow_missing: Read what is there, with a warning. Otherwise a query fails if it needs a tablet that is missing,
            or one whose replicas in these directories may lack acknowledged writes, as a minority does.
        history_seconds: The servers' `--tablet_history_max_age_sec`, which no file records; -1 means forever. Without
            it, snapshots go back as far as the files prove complete.

    Raises:
        NotFound: A directory does not exist or has no server's files.
        InvalidArgument: Two directories are copies of one server's.
        MissingKey, WrongKey: A server's files are encrypted; see `kudu_storage.keys.readable_with()`.
    """

    def __init__(self, *directories: str | os.PathLike[str], allow_missing: bool = False,
                 history_seconds: int | None = None) -> None:
        if not directories:
            raise InvalidArgument("no directory was specified", advice="Directories(path)")
        self._servers = find_servers(Path(path(directory)) for directory in directories)
        self._may_spill = not any(server.is_encrypted for server in self._servers)
        self._settings = ReplaySettings(BlockCache(BLOCK_CACHE_BYTES),
                                        None if history_seconds is None else checked_history_seconds(history_seconds),
                                        allow_missing)
        self._lock = threading.RLock()
        self._tables: _Tables | None = None
        self._database = PerProcess(functools.partial(Database, may_spill=self._may_spill))     # Starting one is slow.
        self._is_closed = False

    def sql(self, query: str, *, params: object = None, at: int | datetime.datetime | None = None,
            strings_as_binary: bool = False) -> Any:
        """Return a query's result as a DuckDB relation. The arguments are as for `Client.sql()`."""
        timestamp = None if at is None else hybrid_time_of(at)
        return run_alone(self._database.get(), self, query, params, timestamp, strings_as_binary)

    def duckdb(self, *, at: int | datetime.datetime | None = None, strings_as_binary: bool = False) -> SqlConnection:
        """Return a DuckDB connection that knows all tables by name. Raises MissingExtra.

        Args:
            at: A hybrid time, or a datetime with a time zone, as of which the tables are read.
            strings_as_binary: Read STRING and VARCHAR columns as BLOB, so that they need not be UTF-8.
        """
        return SqlConnection(Database(may_spill=self._may_spill), self, None if at is None else hybrid_time_of(at),
                             strings_as_binary)

    def names(self) -> list[str]:
        """Return the names of all tables."""
        with self._lock:
            return sorted(self._current().ids)

    def table(self, name: str) -> DirectoryTable:
        """Return a table, for `scan_polars()`, `to_dataset()` and consumers of Arrow streams. Raises NotFound."""
        self.open(name)
        return DirectoryTable(name, self.open)

    def open(self, name: str) -> Source:
        """Return a table as a source of the scan interface. For internal use."""
        return CurrentSource(self._look_up(name).schema, self, name, partial(self._look_up, name))

    def _look_up(self, name: str) -> TableSource:
        with self._lock:
            return self._current().open(name)

    def close(self) -> None:
        """Release the files and the replayed rows."""
        with self._lock:
            tables, self._tables, self._is_closed = self._tables, None, True
            self._database.drop()
            if tables is not None:
                tables.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Directories of {len(self._servers)} servers{', closed' if self._is_closed else ''}>"

    def _current(self) -> _Tables:
        if self._is_closed:
            raise TabletClosed("the directories are closed", advice="a new Directories()")
        if self._tables is None or self._tables.pid != os.getpid():     # a forked child cannot use its parent's tablets
            self._tables = _Tables({server: SharedBlocks(server.roots) for server in self._servers}, self._settings, {})
        elif self._tables.is_outdated():
            self._tables = self._tables.successor()
        return self._tables


class _Tables:
    """The tables that the superblocks and the masters' catalog show at one time. `ids` has their ids by name."""

    def __init__(self, servers: Mapping[Server, SharedBlocks], settings: ReplaySettings,
                 earlier: Mapping[str | None, LazyTablet]) -> None:
        self._servers, self._settings = servers, settings
        self.pid = os.getpid()
        self._metadata_stamp = metadata_stamp(servers)
        self._replicas: dict[str, list[ReplicaOnDisk]] = defaultdict(list)  # by table id
        ready: dict[str, list[ReplicaOnDisk]] = defaultdict(list)           # by tablet id
        for replica in find_replicas(servers):
            if replica.superblock.tablet_id != CATALOG_TABLET:
                self._replicas[replica.superblock.table_id].append(replica)
            if replica.superblock.is_ready:
                ready[replica.superblock.tablet_id].append(replica)
        self._masters = ready.pop(CATALOG_TABLET, [])
        # The catalog is read last, so that it knows every replica that was found on a running server.
        self._catalog_stamp = replica_stamp(self._masters)
        self._catalog = read_catalog(self._masters, settings) if self._masters else {}
        self.ids = self._ids_by_name()
        self._sources: dict[str, TableSource] = {}
        self._tablets: dict[str | None, LazyTablet] = {}
        for tablet_id, replicas in ready.items():
            tablet = self._tablets[tablet_id] = earlier.get(tablet_id) or LazyTablet(replicas, settings)
            tablet.replicas = replicas

    def is_outdated(self) -> bool:
        return (self._metadata_stamp, self._catalog_stamp) != (metadata_stamp(self._servers),
                                                               replica_stamp(self._masters))

    def successor(self) -> _Tables:
        """Return the current tables, with the tablets that were replayed for these."""
        return _Tables(self._servers, self._settings, self._tablets)

    def _ids_by_name(self) -> dict[str, str]:
        ids = {table.name: table_id for table_id, table in self._catalog.items() if table.is_live}
        others = {table_id: newest([replica.superblock for replica in replicas]).table_name
                  for table_id, replicas in self._replicas.items()
                  if table_id not in self._catalog and any(replica.superblock.is_ready for replica in replicas)}
        uses = Counter([*ids, *others.values()])
        for table_id, name in others.items():
            if uses[name] > 1:
                _log.warning('several tables are named %r; the one in %s is called "%s@%s" here', name,
                             self._replicas[table_id][0].server.roots.wal_root, name, table_id)
            ids[name if uses[name] == 1 else f"{name}@{table_id}"] = table_id
        return ids

    def open(self, name: str) -> TableSource:
        if name not in self.ids:
            raise NotFound(f"these directories have no table {name!r}", advice="one of names()")
        if name not in self._sources:
            self._sources[name] = self._new_source(name)
        return self._sources[name]

    def _new_source(self, name: str) -> TableSource:
        table_id, allow_missing = self.ids[name], self._settings.allow_missing
        superblocks = [replica.superblock for replica in self._replicas[table_id]]
        known = self._catalog.get(table_id)
        layout = layout_by_replicas(superblocks) if known is None else layout_by_catalog(known, superblocks)
        tablets = [self._tablets[part.tablet_id] for part in layout.present]
        warnings = [missing_text(name, layout.missing)] if allow_missing and layout.missing else []
        return TableSource(name, layout, tablets, allow_missing, warnings)

    def close(self) -> None:
        for tablet in self._tablets.values():
            tablet.close()
