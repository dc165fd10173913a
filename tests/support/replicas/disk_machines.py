"""State machines on SQLite and on a Tablet. Each numbers its payloads, so one that is applied twice shows."""
import asyncio
import os
import shutil
import sqlite3
from contextlib import closing

import kudu_storage.client as kudu
from consensus import DiskStateMachine
from kudu_storage import Tablet


class OnSqlite(DiskStateMachine):
    """Its commits are not synced, so a power loss takes the last ones back."""

    def __init__(self, path):
        self.path = path
        self.db = self._connect()
        self.db.executescript("pragma journal_mode = wal; pragma synchronous = normal;"
                              "create table if not exists ops (number integer primary key, op_index, payload)")
        self.load_count = 0

    def _connect(self):
        return sqlite3.connect(self.path, isolation_level=None, check_same_thread=False)

    def apply(self, op):
        return self.db.execute("insert into ops values (null, ?, ?)", (op.index, op.payload)).lastrowid

    def query(self, payload):
        return self.db.execute("select coalesce(max(number), 0) from ops").fetchone()[0]

    def applied_index(self):
        return (self.db.execute("select op_index from ops order by number desc limit 1").fetchone() or [0])[0]

    def pin_view(self):
        reader = self._connect()
        reader.executescript("begin; select 1 from ops limit 1")
        return reader

    def save(self, directory, view):
        with closing(view), closing(sqlite3.connect(f"{directory}/db")) as copy:
            view.backup(copy)

    def load(self, directory):
        self.load_count += 1
        with closing(sqlite3.connect(f"file:{directory}/db?immutable=1", uri=True)) as copy:
            copy.backup(self.db)
        self.db.execute("pragma wal_checkpoint(truncate)")

    def payloads(self):
        return [payload for payload, in self.db.execute("select payload from ops order by number")]

    def close(self):
        self.db.close()


class OnSqliteInThread(OnSqlite):
    """SQLite's syncs stay out of the event loop."""

    def apply(self, op):
        return asyncio.to_thread(super().apply, op)


class OnTablet(DiskStateMachine):
    """Row 0 has the applied index."""

    def __init__(self, path):
        builder = kudu.schema_builder()
        builder.add_column("number").type(kudu.int64).nullable(False).primary_key()
        builder.add_column("op_index", kudu.int64)
        builder.add_column("payload", kudu.binary)
        self.path, self.schema, self.load_count = str(path), builder.build(), 0
        self._open()

    def _open(self):
        self.tablet = Tablet.open(self.path, create=self.schema, block_cache_size="32MiB")
        self.session = self.tablet.new_session()
        self.count = self.tablet.count() - self.tablet.contains(0)

    def apply(self, op):
        self.session.apply(self.tablet.new_insert((self.count + 1, op.index, op.payload)))
        self.session.apply(self.tablet.new_upsert((0, op.index, None)))
        return asyncio.to_thread(self._flush)

    def _flush(self):
        self.session.flush()
        self.count += 1
        return self.count

    def query(self, payload):
        return self.count

    def applied_index(self):
        return (self.tablet.get(0) or (0, 0))[1]

    def pin_view(self):
        return self.tablet.now()

    def save(self, directory, view):
        with Tablet.create(directory, self.schema, durability="os", block_cache_size=0) as copy:
            copy.upsert_arrow(self.tablet.scanner().set_snapshot(view))
            copy.flush()
            copy.log.gc()

    def load(self, directory):
        self.load_count += 1
        self.tablet.close()
        shutil.rmtree(f"{self.path}.old", ignore_errors=True)
        os.rename(self.path, f"{self.path}.old")
        shutil.rmtree(f"{self.path}.old")
        with Tablet.create(self.path, self.schema, block_cache_size=0) as new, \
                Tablet.open(directory, read_only=True, block_cache_size=0) as copy:
            new.upsert_arrow(copy.scanner())
        self._open()

    def payloads(self):
        return [row[2] for row in self.tablet.scanner().ordered().read_all_tuples()[1:]]

    def close(self):
        self.tablet.close()
