"""Rows that find no space for a moment: what is written is their beginning, and nothing newer goes before them. Writers
in a child of a fork."""
import contextlib
import errno
import os
from collections.abc import Iterator
from pathlib import Path

import pyarrow
import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import KuduStorageError, NoSpace

ROWS = 40_000       # more than a batch has
SCHEMA = pyarrow.schema([("id", pyarrow.int64())])


def test_nothing_is_written_after_rows_that_hit_a_full_disk(tmp_path: Path) -> None:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    disk = RecordingDisk()
    tablet = Tablet.create(tmp_path / "t", builder.build(), disk=disk, maintenance="manual")

    def stream() -> Iterator[pyarrow.RecordBatch]:
        for number in range(8):
            for operation in list(tablet._backend.leader._in_flight):  # all that was sent is written, or found no space
                with contextlib.suppress(NoSpace):
                    operation.token.wait(60)
            if number == 3:
                disk.fail("write", 1, errno.ENOSPC)
            yield pyarrow.record_batch([pyarrow.array(range(number * ROWS, (number + 1) * ROWS))], schema=SCHEMA)

    with pytest.raises(NoSpace) as caught:
        tablet.insert_arrow(pyarrow.RecordBatchReader.from_batches(SCHEMA, stream()))
    tablet.close()
    with Tablet.open(tmp_path / "t") as again:
        assert 0 < again.count() < 8 * ROWS
        assert caught.value.intact == f"{again.count()} rows are written, none after them"


def test_a_session_keeps_its_order_when_space_returns_between_two_batches(tmp_path: Path) -> None:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("v", kudu.string)
    disk = RecordingDisk()
    with Tablet.create(tmp_path / "t", builder.build(), disk=disk, maintenance="manual") as tablet:
        session = tablet.new_session()
        session.apply(tablet.new_upsert((1, "old")))
        session.flush()
        tablet.log.flush()
        disk.fail("write", 1, errno.ENOSPC)
        disk.hold("write")
        session.apply(tablet.new_upsert((1, "first")))
        session._seal()
        session._send_one()
        sink, sent = tablet._backend.leader._sink, session._sent[0].operation
        next_index, calls = sink.next_index, [1]

        def later() -> int:
            """The first write fails, and then there is space, when the second one has its place."""
            index = next_index()
            if calls:
                calls.pop()
                disk.release()
                with contextlib.suppress(NoSpace):
                    sent.token.wait(60)
            return index

        sink.next_index = later         # type: ignore[method-assign]
        session.apply(tablet.new_upsert((1, "second")))
        with contextlib.suppress(NoSpace):
            session.flush()
        session.flush()
        assert not calls and tablet.get(1) == (1, "second")


@pytest.mark.real_kernel
def test_a_forked_child_waits_for_no_writer(tmp_path: Path) -> None:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    with Tablet.create(tmp_path / "t", builder.build(), maintenance="manual") as tablet:
        data = pyarrow.table({"id": [1]})
        with tablet._backend.leader._order, tablet._backend.rows.applying:      # as another thread may at the fork
            child = os.fork()
            if not child:
                refused = 0
                for call in (lambda: tablet.insert_arrow(data), tablet.stats, tablet.now, lambda: tablet.count(at=1)):
                    with contextlib.suppress(KuduStorageError):
                        call()
                        os._exit(1)
                    refused += 1
                os._exit(0 if refused == 4 else 2)
        assert os.waitpid(child, 0)[1] == 0
