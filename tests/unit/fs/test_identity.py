"""The identity of a directory, where statx() fails."""
import ctypes
import errno
import types

import pytest

from kudu_storage.fs.files.identity import identity_of


def fail_statx(monkeypatch, code):
    def statx(*_):
        ctypes.set_errno(code)
        return -1

    monkeypatch.setattr(ctypes, "CDLL", lambda *_, **__: types.SimpleNamespace(statx=statx))


def test_a_failed_disk_gives_no_other_identity(tmp_path, monkeypatch):
    fail_statx(monkeypatch, errno.EIO)
    with pytest.raises(OSError, match=f"Errno {errno.EIO}"):
        identity_of(str(tmp_path))


def test_a_sandbox_that_forbids_statx_leaves_the_inode(tmp_path, monkeypatch):
    fail_statx(monkeypatch, errno.EPERM)
    assert int(identity_of(str(tmp_path)), 16) == tmp_path.stat().st_ino
