"""Each file that a log or a tablet opens or lists in Python fails once: the error is typed, and the store reopens."""
import builtins
import errno
import io
import itertools
import os
import threading

import pytest

from kudu_storage import Log, Tablet, schema_of
from kudu_storage.errors import CorruptionError, InternalError, KuduStorageError, NotFound


def use_log(path, shared):
    with Log.open(path, create=True, shared=shared, durability="os") as log:
        log.append(b"entry").wait()
        log.sync()
        with log.consumer("billing", timeout=0) as consumer:
            consumer.commit(next(consumer))
        log.gc()


def use_tablet(path, shared):
    with Tablet.open(path, create=schema_of({"id": "int64 key"}), shared=shared, durability="os") as tablet:
        tablet.upsert({"id": 1})
        tablet.flush()
        assert tablet.get(1) == (1,)


class FailingCall:
    """Fails the call with this number, among those of the test's thread for files under a directory."""

    def __init__(self, directory, number):
        self._directory, self.left = str(directory), number

    def wrap(self, function):
        def call(path, *arguments, **options):
            if str(path).startswith(self._directory) and threading.current_thread() is thread:
                self.left -= 1
                if not self.left:
                    raise OSError(errno.EIO, os.strerror(errno.EIO), str(path))
            return function(path, *arguments, **options)

        thread = threading.current_thread()
        return call


@pytest.mark.slow
@pytest.mark.parametrize("shared", [False, True], ids=["unshared", "shared"])
@pytest.mark.parametrize("use", [use_log, use_tablet])
def test_any_file_may_be_unreadable_once(tmp_path, use, shared):
    for number in itertools.count(1):
        use(path := tmp_path / str(number), shared)
        fault = FailingCall(path, number)
        with pytest.MonkeyPatch.context() as patch:
            for module, name in (builtins, "open"), (io, "open"), (os, "open"), (os, "listdir"), (os, "scandir"):
                patch.setattr(module, name, fault.wrap(getattr(module, name)))
            try:
                use(path, shared)
            except KuduStorageError as error:
                if isinstance(error, CorruptionError | InternalError | NotFound) or "None" in str(error):
                    raise
        use(path, shared)
        if fault.left > 0:
            break
    assert number > 10
