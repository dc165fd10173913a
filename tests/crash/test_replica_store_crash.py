"""A power cut behind each file call of a follower that applies late, changes its schema, flushes and collects its log.

Its leader then sends again what the log has lost. It must end with the rows and the responses of a replica without a
cut.
"""
import random
from contextlib import closing
from dataclasses import replace

import pytest
from support.effort import some
from support.files.crash_disk import Call, CrashedDirectory, Fate, each_state, fates
from support.replicas.tablet_group import lay_out, rows_of
from support.tablet.write_requests import SCHEMA, TABLET, alter_request, request_id, wider, write_request

from kudu_storage._native.base import HybridClock
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.protos import message_class
from kudu_storage.fs.file_system import format_file_system, server_instance
from kudu_storage.fs.roots import server_roots
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.replica.replicated import BlockCache
from kudu_storage.tablet.replica.replicated.store import ReplicaStore
from kudu_storage.tablet.stores.limits import RowLimits

pytestmark = pytest.mark.also_encrypted

KEY, TEXT, NUMBER = wider(SCHEMA, "n")
COUNT, LAG = 26, 3
# By index: a column is added, one is renamed, nothing changes, one is dropped.
SCHEMAS = {5: (KEY, TEXT, NUMBER), 11: (KEY, replace(TEXT, name="w"), NUMBER),
           14: (KEY, replace(TEXT, name="w"), NUMBER), 18: (KEY, replace(TEXT, name="w"))}


def operations():
    rng, clock, schema = random.Random(1), HybridClock(), SCHEMA
    for index in range(1, COUNT + 1):
        message = message_class("kudu.consensus.ReplicateMsg")(
            id={"term": 1, "index": index}, timestamp=clock.timestamp(), op_type=4 if index in SCHEMAS else 3)
        if index in SCHEMAS:
            schema = Schema(SCHEMAS[index])
            message.alter_schema_request.CopyFrom(alter_request(schema, index))
        else:
            kinds = rng.choices([RowOp.INSERT, RowOp.UPSERT, RowOp.UPDATE, RowOp.DELETE], k=8)
            message.write_request.CopyFrom(write_request(
                [(kind, (rng.randrange(30), f"{index:1000}", index)[:1 if kind is RowOp.DELETE else len(schema)])
                 for kind in kinds], schema))
            message.request_id.ParseFromString(request_id(index))
        yield message


def opened(root, durability="os", disk=None):
    return closing(ReplicaStore(
        server_roots(root), TABLET, BlockCache(1 << 20), history_seconds=-1, limits=RowLimits(), segments_max=1,
        log_options={"segment_size": "16KiB", "compression": "none", "durability": durability}, disk=disk))


def apply(store, last):
    while store.rows.applied_index < last:
        if store.applier.apply(last)[-1].stopped:
            store.applier.apply_alone(last)


def flush_and_collect(store):
    store.maintenance.flush_memory()
    for flushed in store.rows.view.flushed:
        store.maintenance.flush_deltas(flushed.id)
    store.kept.collect_log()


def outcome(store):
    responses = [message_class("kudu.tserver.WriteResponsePB").FromString(store.results.find(b"c", index))
                 for index in range(1, COUNT + 1) if index not in SCHEMAS]
    return (rows_of(store.rows), store.rows.schema, store.sizes()[1],
            [[error.row_index for error in response.per_row_errors] for response in responses])


@pytest.mark.slow
@pytest.mark.parametrize("durability", ["os", "fsync"])
def test_a_follower_catches_up_after_a_power_loss(tmp_path, durability):
    roots, disk, messages, acknowledged = server_roots(tmp_path), RecordingDisk(), list(operations()), []
    format_file_system(roots)
    lay_out(roots, {server_instance(roots).uuid: "127.0.0.1:1"})
    start = {str(path.relative_to(tmp_path)) + "/" * path.is_dir(): b"" if path.is_dir() else path.read_bytes()
             for path in tmp_path.rglob("*")}
    with opened(tmp_path, durability, disk) as store:
        for index, message in enumerate(messages, 1):
            store.log.append_replicate(message).wait()
            acknowledged.append(len(disk.calls()))
            apply(store, index - LAG)
            if index % 6 == 0:
                flush_and_collect(store)
        apply(store, COUNT)
        expected, calls = outcome(store), disk.calls()
        assert store.log.first_index > 1
    lasts = {}

    def check(path, digest, _):
        if digest not in lasts:
            with opened(path) as store:
                lasts[digest] = store.log.last.index
                for message in messages[store.log.last.index:]:
                    store.log.append_replicate(message).wait()
                apply(store, COUNT)
                assert outcome(store) == expected
            with opened(path) as store:
                assert outcome(store) == expected
        assert durability == "os" or lasts[digest] >= sum(at <= made for at in acknowledged)

    removals = [at for at, call in enumerate(map(Call._make, calls)) if call.kind == "unlink" and b"wal-" in call.data]
    for made in removals:
        each_state(CrashedDirectory(tmp_path, calls[:made], start), iter([Fate("new", "kept")]), check)
    for made in some(range(len(calls)), 6):
        # Segments that were never synced may come back with gaps, and then the replica fails and is copied.
        each_state(CrashedDirectory(tmp_path, calls[:made], start), fates(made, int(durability == "fsync")), check)
