"""What the threads of an embedded scan leave behind when the scan fails."""
import gc
import itertools
import threading
import weakref
from types import SimpleNamespace

import pytest
from support.thread_limit import thread_limit

from kudu_storage.errors import DiskError
from kudu_storage.tablet.scans.read_ahead import GROUP_BYTES, in_any_order, in_order

pytestmark = pytest.mark.parametrize("read", [in_any_order, in_order])


def test_a_read_error_frees_its_rowset_without_the_garbage_collector(read):
    has_begun = threading.Event()

    class RowSet:
        def blocks(self):
            has_begun.set()
            raise DiskError("cannot open: Too many open files")

    def wait_for_the_other():
        has_begun.wait()
        return iter(())

    rowset = RowSet()
    watched, blocks = weakref.ref(rowset), read([wait_for_the_other, rowset.blocks], 2)
    del rowset
    gc.disable()
    try:
        with pytest.raises(DiskError):
            list(blocks)
        assert watched() is None
    finally:
        gc.enable()


def test_the_first_thread_ends_if_the_second_cannot_start(read):
    with thread_limit(1) as started, pytest.raises(RuntimeError, match="new thread"):
        next(read([lambda: itertools.repeat(SimpleNamespace(cell_bytes=GROUP_BYTES))] * 2, 2))
    assert not started[0].is_alive()
