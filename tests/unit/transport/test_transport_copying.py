"""Snapshots in pieces: in order, checked, bounded; a sender goes on where it was; what is wrong leaves nothing."""
import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from consensus.replica.snapshots import SpoolFile
from consensus.transport.snapshot_transfer import (
    SNAPSHOT_BYTES_MAX,
    Inbox,
    SnapshotChunk,
    SnapshotId,
    SnapshotService,
    encode_piece,
    parse_piece,
)
from kudu_storage._native.base import crc32c
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import BadFrame, DiskError, FrameTooLarge
from kudu_storage.rpc.services import CallRefused

TABLET = "0123456789abcdef" * 2
DATA = b"0123456789"


def piece(offset: int, data: bytes, whole: bytes = DATA, size: int | None = None) -> SnapshotChunk:
    return SnapshotChunk(TABLET, SnapshotId(crc32c(whole), len(whole) if size is None else size), offset, data)


class Receiver:
    def __init__(self, directory: Path) -> None:
        self.disk = RecordingDisk()
        self.spool = SpoolFile(str(directory / "spool"), self.disk)
        self.service = SnapshotService()
        self.got: list[bytes] = []
        self.error: Exception | None = None
        self.service.replicas[TABLET] = Inbox(self._take, self.spool)

    async def _take(self, data: bytes) -> None:
        if self.error is not None:
            raise self.error
        self.got.append(data)

    def give(self, sent: SnapshotChunk) -> int:
        request: Any = SimpleNamespace(message=memoryview(encode_piece(sent)))
        return int.from_bytes(asyncio.run(self.service._install(request)), "little")


@pytest.fixture
def receiver(tmp_path: Path) -> Receiver:
    return Receiver(tmp_path)


def test_chunks_assemble_into_the_snapshot(receiver: Receiver, tmp_path: Path) -> None:
    assert receiver.give(piece(0, b"")) == 0
    assert receiver.give(piece(0, b"01234")) == 5 and receiver.got == []
    assert receiver.give(piece(0, b"")) == 5        # where a sender that lost the response goes on
    assert receiver.give(piece(5, b"56789")) == 10
    assert receiver.got == [DATA] and list(tmp_path.iterdir()) == []
    assert receiver.give(piece(0, b"")) == 10       # the last response was lost, too: it is installed, once
    assert receiver.got == [DATA]


def test_a_different_snapshot_restarts_the_transfer(receiver: Receiver) -> None:
    receiver.give(piece(0, b"01234"))
    assert receiver.give(piece(0, b"", b"abcdef")) == 0
    assert receiver.give(piece(0, b"abc", b"abcdef")) == 3
    assert receiver.give(piece(0, b"")) == 0
    receiver.give(piece(3, b"def", b"abcdef"))
    assert receiver.got == [b"abcdef"]


@pytest.mark.parametrize(("offset", "data"), [(4, b"4"), (6, b"6"), (5, b"567890"), (0, b"0")])
def test_a_piece_that_does_not_fit_is_refused_and_costs_nothing(offset: int, data: bytes, receiver: Receiver) -> None:
    receiver.give(piece(0, b"01234"))
    with pytest.raises(CallRefused):
        receiver.give(piece(offset, data))
    assert receiver.give(piece(5, b"56789")) == 10 and receiver.got == [DATA]


def test_chunks_that_do_not_match_the_announced_snapshot_are_refused(receiver: Receiver, tmp_path: Path) -> None:
    receiver.give(piece(0, b"01234"))
    with pytest.raises(CallRefused, match="do not match the announced snapshot"):
        receiver.give(piece(5, b"5678x"))
    assert receiver.got == [] and list(tmp_path.iterdir()) == []
    assert receiver.give(piece(0, b"")) == 0


def test_a_snapshot_that_cannot_be_installed_may_come_again(receiver: Receiver) -> None:
    receiver.error = BadFrame("no")
    with pytest.raises(BadFrame):
        receiver.give(piece(0, DATA))
    receiver.error = None
    assert receiver.give(piece(0, b"")) == 0
    assert receiver.give(piece(0, DATA)) == 10 and receiver.got == [DATA]


def test_a_full_disk_is_reported_and_loses_one_chunk(receiver: Receiver) -> None:
    receiver.give(piece(0, b"01234"))
    receiver.disk.fail("write", receiver.disk.attempts("write"), 28)
    with pytest.raises(DiskError):
        receiver.give(piece(5, b"56789"))
    assert receiver.give(piece(0, b"")) == 5
    assert receiver.give(piece(5, b"56789")) == 10 and receiver.got == [DATA]


def test_a_replica_that_is_not_here_is_refused(receiver: Receiver) -> None:
    with pytest.raises(CallRefused, match="no replica"):
        receiver.give(piece(0, b"x")._replace(tablet_id="f" * 32))


def test_a_corrupt_chunk_is_refused() -> None:
    message = encode_piece(piece(0, b"01234"))
    for end in range(len(message)):
        with pytest.raises(BadFrame):
            parse_piece(message[:end])
    with pytest.raises(BadFrame, match="checksum"):
        parse_piece(message[:-1] + b"5")


@pytest.mark.parametrize("size", [0, SNAPSHOT_BYTES_MAX + 1])
def test_the_announced_size_is_checked_against_a_limit(size: int) -> None:
    with pytest.raises(FrameTooLarge):
        parse_piece(encode_piece(piece(0, b"01234", size=size)))
