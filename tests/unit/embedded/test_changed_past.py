"""Collected history stays collected, and a change stream notices that its tablet was replaced by an older copy."""
import shutil

import pytest
from support.models.mirror import Mirror

from kudu_servers.local.tables import schema_of
from kudu_storage import Tablet
from kudu_storage.changes import Upserted
from kudu_storage.common.protos import pb
from kudu_storage.errors import CheckpointExpired, HistoryDiverged, InvalidArgument
from kudu_storage.fs.superblock import read_superblock, write_superblock
from kudu_storage.tablet.stores.lineage import TERM_STARTS_MAX, TermStart
from kudu_storage.tablet.stores.superblock_extras import store_history, stored_history_mark, stored_term_starts

OPTIONS = {"maintenance": "manual", "segment_size": "16KiB", "compression": "none"}


def write(tablet, keys, text="a"):
    """Upsert rows, or delete them if the text is None, with one operation for each."""
    session = tablet.new_session("sync")
    for key in keys:
        session.apply(tablet.new_delete({"id": key}) if text is None else tablet.new_upsert((key, text)))


def create(path, **options):
    return Tablet.create(path, schema_of({"id": "int64 key", "v": "string"}), **OPTIONS, **options)


def set_age(path, seconds):
    """Give a closed tablet its own history age, or with None leave that to its opener, as a server's tablet does."""
    [file] = (path / "tablet-meta").iterdir()
    message = read_superblock(file).message
    message.extra_config.CopyFrom(pb.TableExtraConfigPB(history_max_age_sec=seconds))
    write_superblock(file, message)


@pytest.mark.parametrize("read_only", [False, True])
@pytest.mark.parametrize(("own_age", "given_age"), [(3600, None), (None, -1), (None, None)])
def test_collected_history_is_refused_whatever_the_age_is_later(tmp_path, read_only, own_age, given_age):
    mirror = Mirror()
    with create(tmp_path, history_seconds=0) as tablet:
        write(tablet, range(3))
        then = mirror.catch_up(tablet)[-1].timestamp
        write(tablet, [0], None)
        tablet.flush()
    set_age(tmp_path, own_age)
    with Tablet.open(tmp_path, read_only=read_only, history_seconds=given_age) as tablet:
        with pytest.raises(InvalidArgument, match="ancient history mark"):
            tablet.count(then)
        with pytest.raises(CheckpointExpired, match="older than the table's history"):
            mirror.catch_up(tablet)
        assert tablet.count() == 2


def test_a_mark_that_was_only_inferred_from_the_files_is_not_recorded(tmp_path):
    with create(tmp_path, history_seconds=-1) as tablet:
        write(tablet, [0])
        then = tablet.now()
        for key in (2, 1):
            write(tablet, [key])
            tablet.flush()
        tablet.maintenance.merge([0, 1])
    set_age(tmp_path, None)
    with Tablet.open(tmp_path, **OPTIONS) as tablet:
        assert tablet.stats()["history_mark"] > then
        write(tablet, [3])
        tablet.flush()
    with Tablet.open(tmp_path, history_seconds=-1, **OPTIONS) as tablet:
        assert tablet.count(then) == 1


@pytest.mark.parametrize("read_only", [False, True])
@pytest.mark.parametrize("later_writes", [0, 1, 60])
def test_a_stream_notices_that_its_tablet_was_replaced_by_an_older_copy(tmp_path, read_only, later_writes):
    path, mirror, earlier = tmp_path / "tablet", Mirror(), Mirror()
    with create(path) as tablet:
        write(tablet, range(3))
        earlier.catch_up(tablet)
    shutil.copytree(path, tmp_path / "copy")
    with Tablet.open(path, **OPTIONS) as tablet:
        write(tablet, [0], "lost")
        mirror.catch_up(tablet)
    with Tablet.open(path := tmp_path / "copy", **OPTIONS) as tablet:
        write(tablet, range(10, 10 + later_writes), "x" * 1500)
        tablet.flush()
        tablet.log.gc()
        assert (tablet.log.first_index > 10) == (later_writes == 60)
    with Tablet.open(path, read_only=read_only) as tablet:
        with pytest.raises(HistoryDiverged, match=r"has lost writes.*since=None"):
            mirror.catch_up(tablet)
        earlier.catch_up(tablet)
        assert earlier.rows() == sorted(tablet.scanner().read_all_tuples())


def test_a_consumer_that_was_killed_within_a_round_notices_the_loss_of_its_rows(tmp_path):
    mirror = Mirror()
    with create(tmp_path / "tablet") as tablet:
        mirror.catch_up(tablet)
        shutil.copytree(tmp_path / "tablet", tmp_path / "copy")
        write(tablet, [1])
        with tablet.changes(mirror.checkpoint) as stream:
            mirror.apply_until(stream, Upserted)
    with Tablet.open(tmp_path / "copy") as tablet, pytest.raises(HistoryDiverged):
        mirror.catch_up(tablet)


def test_reopening_and_a_view_that_is_older_than_the_checkpoint_are_no_loss(tmp_path):
    mirror = Mirror()
    create(tmp_path).close()
    for key in range(4):
        with Tablet.open(tmp_path, **OPTIONS) as tablet, Tablet.open(tmp_path, read_only=True) as view:
            mirror.catch_up(tablet)
            write(tablet, [key])
            mirror.catch_up(tablet)
            mirror.catch_up(view)
            if key % 2:
                tablet.flush()
    assert len(mirror.rows()) == 4


def test_a_superblock_keeps_its_highest_mark_and_a_bounded_number_of_term_starts():
    superblock = pb.TabletSuperBlockPB(table_id=b"", tablet_id=b"", last_durable_mrs_id=0, table_name="", schema={},
                                       schema_version=0)
    starts = [TermStart(term, 10 * term, 100 * term) for term in range(1, TERM_STARTS_MAX + 50)]
    store_history(superblock, 1, starts)
    assert stored_term_starts(superblock) == starts[-TERM_STARTS_MAX:]
    for mark in (starts[-4].timestamp, 1):
        store_history(superblock, mark, [])
    assert stored_history_mark(superblock) == starts[-4].timestamp and stored_term_starts(superblock) == starts[-20:]
