"""Runs the usual operations of the build on the path in unusual surroundings, and prints the outcomes as JSON.

    python surroundings_grid.py s3 URL | tls DIRECTORY_OF_CERTIFICATES | gevent | full_disk

It writes to the current directory, which must be a small volume for `full_disk`. An outcome is the text of a result, or
the list of an error's classes. The script uses only what release 0.6.0 has.
"""
from __future__ import annotations

import sys

if sys.argv[1] == "gevent":
    import gevent.monkey
    gevent.monkey.patch_all()

import asyncio
import contextlib
import itertools
import json
import logging
import os
import shutil
import socket
import warnings
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pyarrow

import consensus
import kudu_storage.client as kudu
from kudu_servers import LocalCluster
from kudu_storage import Log, Tablet, archive, backup, schema_of
from kudu_storage.errors import NoSpace

SCHEMA = schema_of({"id": "int64 key", "text": "string", "count": "int64"})
KEY = bytes(range(32))
OUTCOMES = {}


def note(name, operation, /, *arguments, **options):
    assert name not in OUTCOMES
    try:
        OUTCOMES[name] = repr(operation(*arguments, **options))
    except Exception as error:
        OUTCOMES[name] = [kind.__name__ for kind in type(error).__mro__]


def without_result(operation, *arguments, **options):
    """For a result that has times, paths or IDs."""
    operation(*arguments, **options)


def rows_of(table):
    return sorted(map(tuple, table.scan().read_all_tuples()))


def write_in_session(table):
    with table.new_session() as session:
        session.apply(table.new_upsert({"id": 20}))


def write_in_transaction(table):
    with table.transaction() as transaction:
        transaction.upsert({"id": 21, "count": transaction.get(1)["count"]})


def add_column(table):
    alterer = table.new_table_alterer()
    alterer.add_column("added", "int8")
    alterer.alter()


TABLE_OPERATIONS = {
    "insert": lambda table: table.insert((10, "a", 1)),
    "insert of a key that exists": lambda table: table.insert((1, "a", 1)),
    "update": lambda table: table.update({"id": 1, "text": "b"}),
    "update of a missing row": lambda table: table.update({"id": -1, "text": "b"}),
    "delete": lambda table: table.delete(2),
    "increment": lambda table: table.increment(1, {"count": 2}),
    "insert_many": lambda table: without_result(table.insert_many, [(11, "c", 1), (12, "d", 1)]),
    "upsert_arrow": lambda table: without_result(table.upsert_arrow, pyarrow.table({"id": [13]}), on_error="raise"),
    "session": write_in_session,
    "delete_where": lambda table: without_result(table.delete_where, table["id"] == 3),
    "get": lambda table: table.get(1),
    "get_many": lambda table: table.get_many([1, -1]),
    "count": lambda table: table.count(),
    "short scan": lambda table: table.scan(table["id"] >= 1, limit=2).ordered().read_all_tuples(),
    "to_arrow": lambda table: pyarrow.table(table.to_arrow()).sort_by("id").to_pylist()}
TABLET_OPERATIONS = {
    **TABLE_OPERATIONS,
    "transaction": write_in_transaction,
    "flush": lambda tablet: without_result(tablet.flush),
    "compact": lambda tablet: without_result(tablet.compact),
    "alter": add_column}


def consume(log):
    with log.consumer("mail", timeout=0) as mail:
        taken = [entry.index for entry in mail]
        mail.commit()
    return taken


LOG_OPERATIONS = {
    "append": lambda log: without_result(log.append(b"x").wait, 60),
    "append_many": lambda log: without_result(log.append_many([b"y", b"z"]).wait, 60),
    "sync": lambda log: without_result(log.sync),
    "get": lambda log: bytes(log.get(2).payload),
    "tail": lambda log: [entry.index for entry in log.tail(2, timeout=0.01)],
    "consume": consume,
    "gc": lambda log: log.gc().segments}


def with_rows(table):
    table.insert_many([(key, "first", 0) for key in (1, 2, 3)])
    return table


def new_tablet(path, **options):
    return with_rows(Tablet.open(path, create=SCHEMA, segment_size="256KiB", **options))


def new_log(path, **options):
    log = Log.open(path, create=True, segment_size="256KiB", **options)
    log.consumer("mail").close()
    log.append_many([b"a", b"b", b"c"]).wait()
    return log


def new_table(client):
    client.create_table("t", SCHEMA, kudu.Partitioning().add_hash_partitions(["id"], 2), n_replicas=1)
    return with_rows(client.table("t"))


def add_row(tablet, number, payload=b""):
    tablet.insert((100 + number, payload.hex(), 0))


def add_entry(log, number, payload=b""):
    log.append(b"%d" % number + payload).wait(60)


def tablet_contents(path, **options):
    with Tablet.open(path, **options) as tablet:
        return rows_of(tablet)


def log_contents(path, **options):
    with Log.open(path, **options) as log:
        return list(map(bytes, log.payloads()))


STORES = {"tablet": (new_tablet, TABLET_OPERATIONS, add_row, tablet_contents),
          "log": (new_log, LOG_OPERATIONS, add_entry, log_contents)}


def note_each(place, operations, store):
    for name, operation in operations.items():
        note(f"{place} | {name}", operation, store)


def in_repository(kind, key, name, place):
    def restored(name=name, place=place, key=key, **options):
        archive.restore(place, name, out := f"copy-{len(OUTCOMES)}", key=key, surviving=False, **options)
        return contents(out, key=key)

    create, _, add, contents = STORES[kind]
    with create(name, archive=place, key=key) as store:
        for number in range(3):
            note(f"{name} | backup {number}", without_result, archive.backup, name, place, key=key)
            add(store, number)
        moment = datetime.now(UTC)
        add(store, 3)
    note(f"{name} | list", lambda: [len(branch.backups) for branch in archive.list_backups(place, key=key)])
    note(f"{name} | check", without_result, archive.check, place, key=key)
    note(f"{name} | restore", restored)
    note(f"{name} | restore of a time", restored, at=moment)
    note(f"{name} | restore of a time before it", restored, at=datetime(2020, 1, 1, tzinfo=UTC))
    note(f"{name} | restore with another key", restored, key=bytes(32))
    note(f"{name} | restore of an unknown name", restored, name="unknown")
    note(f"{name} | restore with a wrong secret", restored, place=place.replace("@", "x@", 1))
    note(f"{name} | expire", without_result, archive.expire, place, keep=1, key=key)
    note(f"{name} | restore after the expiry", restored)
    note(f"{name} | backup to a missing bucket", archive.backup, name, place.replace("@", "@no-", 1), key=key)


def s3(url):
    def at_path(path):
        return url.replace("?", f"/{path}?", 1)

    for kind, key in itertools.product(STORES, (None, KEY)):
        name = f"{kind}-{'encrypted' if key else 'plain'}"
        in_repository(kind, key, name, at_path(name))
    with LocalCluster(1, temp_root=".") as cluster, cluster.connect() as client:
        table, place = new_table(client), at_path("tables")
        for name in "full", "incremental":
            note(f"cluster | {name} backup", without_result, backup.backup_table, table, place)
            note(f"cluster | restore of the {name} backup",
                 lambda name: rows_of(backup.restore_table(client, place, "t", new_table_name=name)), name)
            table.delete_ignore(1)
        note("cluster | restore of an unknown table", backup.restore_table, client, place, "unknown")


class Counter(consensus.StateMachine):
    value = 0

    def apply(self, op):
        self.value += int(op.payload)
        return self.value

    def query(self, payload):
        return self.value


def tls(certificates):
    def of(name):
        certificate, ca, key = (Path(certificates, name, f"rpc_{kind}_file")
                                for kind in ("certificate", "ca_certificate", "private_key"))
        return consensus.Tls(certificate=certificate, key=key, ca=ca, members="db-*")

    def call(name, method, payload):
        with consensus.connect(peers, tls=name and of(name)) as client:
            return getattr(client, method)(payload, timeout=30)

    async def serve():
        group = [consensus.RaftReplica(name, me=name, peers=peers, sm=Counter(), tls=of(name)) for name in peers]
        await asyncio.gather(*[replica.start() for replica in group])
        await asyncio.gather(*[replica.ready() for replica in group])
        for name, method in itertools.product(("app", "db-a", None, "stranger", "expired"), ("propose", "query")):
            await asyncio.to_thread(note, f"replica | {method} | {name}", call, name, method, b"1")
        await asyncio.gather(*[replica.close() for replica in group])

    holders = {f"db-{letter}": socket.socket() for letter in "abc"}      # They keep other tests from these ports.
    for holder in holders.values():
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
    peers = {name: f"127.0.0.1:{holder.getsockname()[1]}" for name, holder in holders.items()}
    asyncio.run(serve())

    def count(**options):
        with cluster.connect(**options) as client:
            return client.table("t").count()

    flags = {"rpc_encryption": "required", "rpc_encrypt_loopback_connections": True}
    with LocalCluster(1, temp_root=".", flags=flags) as cluster, cluster.connect() as client:
        note_each("cluster", TABLE_OPERATIONS, table := new_table(client))
        note("cluster | rows", rows_of, table)
        for policy in "OPTIONAL", "REQUIRED_REMOTE", "REQUIRED":
            note(f"cluster | policy {policy}", count, encryption_policy=getattr(kudu, f"ENCRYPTION_{policy}"))
        note("cluster | required authentication", count, require_authentication=True)


def in_greenlets():
    def at_once(add, store):
        gevent.joinall([gevent.spawn(add, store, number) for number in range(20)], raise_error=True)

    def each_in_a_greenlet(place, operations, store):
        for name, operation in operations.items():
            gevent.spawn(note, f"{place} | {name}", operation, store).get()

    for (kind, (create, operations, add, contents)), shared in itertools.product(STORES.items(), (False, True)):
        name = f"{kind}-{'shared' if shared else 'alone'}"
        with create(name, shared=shared, archive=f"{name}-archive") as store:
            each_in_a_greenlet(name, operations, store)
            note(f"{name} | backup", without_result, archive.backup, name, f"{name}-archive")
            note(f"{name} | writes at once", at_once, add, store)
        note(f"{name} | contents", lambda contents, name: sorted(contents(name)), contents, name)
    with LocalCluster(1, temp_root=".") as cluster, cluster.connect() as client:
        each_in_a_greenlet("cluster", TABLE_OPERATIONS, table := new_table(client))
        note("cluster | writes at once", at_once, add_row, table)
        note("cluster | rows", rows_of, table)


@contextlib.contextmanager
def no_space():
    with open("filler", "wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(1 << 16))
    try:
        yield
    finally:
        os.unlink("filler")


def write_until_refused(add, store):
    """Return the number of acknowledged writes."""
    for number in range(1000):
        try:
            add(store, number, os.urandom(10_000))
        except NoSpace:
            return number
    raise AssertionError("the disk has taken all writes")


def without_space(kind, shared):
    place, (create, operations, add, contents) = f"{kind}-{'shared' if shared else 'alone'}", STORES[kind]
    # Maintenance in the background would free and take space at moments of its own.
    create = partial(create, shared=shared, **{"maintenance": "manual"} if kind == "tablet" else {})
    for name, operation in {**operations, "close": lambda store: store.close()}.items():
        with create("store") as store, no_space():
            note(f"{place} | {name}", operation, store)
        note(f"{place} | {name} | contents", contents, "store")
        shutil.rmtree("store")
    with create("store") as store:
        with no_space():
            written = write_until_refused(add, store)
        note(f"{place} | write with space again", add, store, written)
    note(f"{place} | the other writes", lambda: len(contents("store")) - written)
    for name, operation in {"open": lambda: contents("store", shared=shared),
                            "open read-only": lambda: contents("store", read_only=True),
                            "backup": lambda: archive.backup("store", "archive", scratch_dir="."),
                            "create": lambda: create("new").close()}.items():
        with no_space():
            note(f"{place} | {name}", without_result, operation)
        note(f"{place} | {name} with space again", without_result, operation)
    for name in "store", "archive", "new":
        shutil.rmtree(name)


def full_disk():
    for kind, shared in itertools.product(STORES, (False, True)):
        without_space(kind, shared)


if __name__ == "__main__":
    warnings.simplefilter("ignore")
    logging.disable()
    {"s3": s3, "tls": tls, "gevent": in_greenlets, "full_disk": full_disk}[sys.argv[1]](*sys.argv[2:])
    json.dump({"package": kudu.__file__, "outcomes": OUTCOMES}, sys.stdout, indent=0)
