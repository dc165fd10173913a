"""Waits for a store end, and listings stand in for lookups. tests/local/test_backup_s3.py uses a real store."""
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace

import pytest
from support.waiting import wait_until

from kudu_storage.client.backup.chains import directories_in
from kudu_storage.errors import DiskError
from kudu_storage.fs.object_stores.calls import GRACE_S, Calls
from kudu_storage.fs.object_stores.paths import RemotePath, StoreAddress, _Store


@pytest.mark.simulated
def test_a_call_that_was_given_up_is_not_overtaken():
    calls, responds, done = Calls(60), threading.Event(), []
    for function in (lambda: done.append(responds.wait()), lambda: done.append("too early")):
        with pytest.raises(TimeoutError, match="has not responded for 60 s"):
            calls.run(function)

    def has_run():
        with suppress(TimeoutError):
            return calls.run(lambda: done.append("later")) is None

    responds.set()
    wait_until(has_run, "the end of the first call")
    assert done == [True, "later"]


@pytest.mark.simulated
def test_abandoned_work_does_not_wait_long_in_any_thread():
    calls, responds, began = Calls(60), threading.Event(), time.monotonic()
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(calls.run, responds.wait)
        calls.hurry()
        assert isinstance(waiting.exception(), TimeoutError) and time.monotonic() - began < 2 * GRACE_S
    responds.set()
    wait_until(lambda: time.monotonic() > began + 2 * GRACE_S, "the end of the grace period")
    calls.run(lambda: None)
    with pytest.raises(TimeoutError, match="for 60 s"):
        calls.run((never := threading.Event()).wait)
    never.set()


@pytest.mark.parametrize(("scheme", "expected"), [("s3", ["2000"]), ("hdfs", ["1000", "2000"])])
def test_backups_are_found_by_listings_alone_and_an_empty_prefix_is_none(tmp_path, scheme, expected):
    file_systems = pytest.importorskip("pyarrow.fs")

    def listing_only(wanted):
        if isinstance(wanted, str) or not wanted.base_dir.startswith(str(tmp_path)):
            raise OSError("access denied")
        return file_systems.LocalFileSystem().get_file_info(wanted)

    root = RemotePath(str(tmp_path), _Store(StoreAddress.parse(f"{scheme}://name"), str(tmp_path),
                                            SimpleNamespace(get_file_info=listing_only), Calls(60)))
    assert not root.is_dir()
    table = f"{'a' * 32}-t"
    for name in ("1000", "2000"):
        (tmp_path / table / name).mkdir(parents=True)
    (tmp_path / table / "2000" / "part-0").touch()
    assert [path.name for path in directories_in(root)] == expected
    assert [(root / table / name / "part-0").is_file() for name in ("1000", "2000")] == [False, True]
    with pytest.raises(DiskError, match="cannot look up the path: access denied"):
        root.parent.is_dir()
