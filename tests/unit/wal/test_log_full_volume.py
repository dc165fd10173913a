"""Logs on small volumes of real file systems, each of which needs space for other things."""
import os
import shutil
import subprocess
import sys

import pytest
from support.wal import full_volume

pytestmark = [pytest.mark.real_time, pytest.mark.as_root]
SIZES_MIB = {"tmpfs": 16, "ext4": 24, "xfs": 300, "btrfs": 128}
NO_MOUNT = 77


@pytest.mark.parametrize(("kind", "check"), [
    *((kind, check) for kind in SIZES_MIB for check in ("opening", "appending")), ("btrfs", "snapshot")])
def test_a_log_on_a_full_volume_refuses_appends_and_frees_its_space(kind, check, tmp_path):
    (tmp_path / "volume").mkdir()
    mount = f"mount -t tmpfs -o size={SIZES_MIB[kind]}m tmpfs volume"
    if kind != "tmpfs":
        if shutil.which(f"mkfs.{kind}") is None:
            pytest.skip(f"needs root, and mkfs.{kind}")
        mount = f"truncate -s {SIZES_MIB[kind]}M disk && mkfs.{kind} -q disk && mount -o loop disk volume && rm disk"
    done = subprocess.run(
        ["unshare", "--mount", "sh", "-c", f'{mount} || exit {NO_MOUNT}; exec "$@"', "sh",
         sys.executable, "-X", "faulthandler", full_volume.__file__, tmp_path / "volume", check],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}, cwd=tmp_path, capture_output=True,
        text=True, check=False)
    if done.returncode == NO_MOUNT or done.stderr.startswith("unshare"):
        pytest.skip(f"needs root that may mount {kind}: {done.stderr.strip()}")
    assert done.returncode == 0, done.stderr
