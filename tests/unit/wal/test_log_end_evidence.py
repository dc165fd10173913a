"""What a replica's log shows of its former end after a disk fault, also beside a manifest that is stale."""
import random
import shutil

import pytest
from support.wal.stored_faults import overwrite

from kudu_storage import Log
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, InvalidArgument, MissingOperations
from kudu_storage.fs import Disk
from kudu_storage.wal.fill.acknowledged import last_acknowledged
from kudu_storage.wal.fill.torn_tail import torn_tail
from kudu_storage.wal.log_inspection import surveyed
from kudu_storage.wal.loss_record import record_losses
from kudu_storage.wal.manifest import MANIFEST_NAME
from kudu_storage.wal.reader import open_segment
from kudu_storage.wal.tools.repair import repair

TABLET = "ab" * 16
LAST = (1, 8)


def killed_log(root, manifest="stale", committed=7, **options):
    """Return the directory and the last segment of a log with eight operations."""
    live, directory = root / "live", root / "wals" / TABLET
    options |= {"create": True, "tablet_id": TABLET, "segment_size": "32KiB"}
    log = Log.open(live, **options)
    for index in range(1, 9):
        log.append(random.Random(index).randbytes(1500)).wait()
        if index <= committed:
            log.append_commit(pb.CommitMsg(op_type="NO_OP", commited_op_id={"term": 1, "index": index})).wait()
        if index == 1:
            if manifest == "closed":
                log.close()
                log = Log.open(live, **options)
            early = (live / MANIFEST_NAME).read_bytes()
    shutil.copytree(live, directory, ignore=shutil.ignore_patterns("index.*", "*newsegment*"))
    log.close()
    if manifest != "exact":
        (directory / MANIFEST_NAME).write_bytes(early)
    return str(directory), max(directory.glob("wal-*"))


def used_bytes(path):
    return len(path.read_bytes().rstrip(b"\0"))


@pytest.mark.parametrize("compression", ["none", "lz4"])
@pytest.mark.parametrize("manifest", ["exact", "stale", "closed"])
def test_each_lost_sector_before_the_last_commit_is_corruption_with_a_known_end(tmp_path, manifest, compression):
    directory, segment = killed_log(tmp_path, manifest, compression=compression)
    intact = segment.read_bytes()
    for offset in range(0, used_bytes(segment) - 2200, 512):
        overwrite(segment, offset)
        with pytest.raises(CorruptionError), surveyed(directory, None):
            torn_tail(directory, was_synced=True)
        assert last_acknowledged(directory, was_synced=True) == LAST
        segment.write_bytes(intact)


def test_a_hole_in_a_group_without_commits_is_a_torn_tail(tmp_path):
    directory, segment = killed_log(tmp_path, committed=2)
    overwrite(segment, 4096)
    assert torn_tail(directory, was_synced=True) == ((1, 2), LAST, [str(segment)], False)


@pytest.mark.parametrize("manifest", ["stale", "closed"])
def test_commits_prove_nothing_if_their_writer_did_not_sync(tmp_path, manifest):
    directory, segment = killed_log(tmp_path, manifest)
    overwrite(segment, 4096)
    assert torn_tail(directory, was_synced=False).end == LAST
    record_losses(directory, Disk(), is_unsynced=True)
    assert torn_tail(directory, was_synced=True).was_acknowledged
    record_losses(directory, Disk(), is_unsynced=False)
    with pytest.raises(MissingOperations):
        torn_tail(directory, was_synced=True)


@pytest.mark.parametrize("manifest", ["exact", "stale", "closed"])
@pytest.mark.parametrize("start", [0, 4096])
def test_the_end_is_unknown_if_corruption_reaches_beyond_the_manifest(tmp_path, manifest, start):
    directory, segment = killed_log(tmp_path, manifest)
    overwrite(segment, start, b"\xa5" * (used_bytes(segment) - start))
    assert last_acknowledged(directory, was_synced=True) == (LAST if manifest == "exact" else None)


@pytest.mark.slow
@pytest.mark.parametrize("manifest", ["exact", "stale"])
def test_no_flipped_bit_of_a_header_is_blamed_on_the_caller_or_lowers_the_end(tmp_path, manifest):
    directory, segment = killed_log(tmp_path, manifest)
    with open_segment(segment) as opened:
        header = opened.read(0, opened.first_offset)
    for bit in range(8 * len(header)):
        overwrite(segment, bit // 8, bytes([header[bit // 8] ^ 1 << bit % 8]))
        try:
            with surveyed(directory, TABLET.encode()) as found:
                assert found.last_operation()[0] == LAST, bit
        except CorruptionError:
            assert last_acknowledged(directory, was_synced=True) in (LAST, None), bit
        overwrite(segment, 0, header)


@pytest.mark.parametrize("has_source", [False, True])
def test_a_corrupt_tablet_id_in_the_only_segment_can_be_repaired(tmp_path, has_source):
    directory, segment = killed_log(tmp_path, "exact")
    with pytest.raises(InvalidArgument):
        Log.open(directory, tablet_id="cd" * 16)
    overwrite(segment, 20, b"0")
    with pytest.raises(CorruptionError, match="the header names tablet"):
        Log.open(directory, tablet_id=TABLET)
    repair(directory, tmp_path / "out", sources=[tmp_path / "live"] * has_source)
    with Log.open(tmp_path / "out", tablet_id=TABLET) as log:
        assert log.last == LAST


def test_the_log_of_another_tablet_says_nothing_of_this_one(tmp_path):
    directory, _ = killed_log(tmp_path, "exact")
    assert last_acknowledged(str(shutil.move(directory, tmp_path / "wals" / ("cd" * 16))), was_synced=True) is None
