"""A log on ext4, on a loop device that really refuses a write."""
import contextlib
import fcntl
import gc
import os
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.waiting import wait_until

from kudu_storage import Log
from kudu_storage.errors import LogPoisoned

pytestmark = [pytest.mark.real_time, pytest.mark.as_root]

_FIEMAP = 0xC020660B


def run(*arguments: object) -> None:
    subprocess.run(list(map(str, arguments)), check=True, capture_output=True)


def is_unmounted(path: Path) -> bool:
    gc.collect()
    return subprocess.run(["umount", path], capture_output=True, check=False).returncode == 0


@contextlib.contextmanager
def mounted(path: Path, *arguments: object) -> Iterator[Path]:
    path.mkdir(exist_ok=True)
    try:
        run("mount", *arguments, path)
    except subprocess.CalledProcessError:
        pytest.skip("needs root with the right to mount a loop device")
    try:
        yield path
    finally:
        run("umount", "--lazy", path)


@contextlib.contextmanager
def unwritable_block(file: Path, offset: int, image: Path) -> Iterator[None]:
    """The image gets a hole at this block of the file, and its own file system has no space to fill that."""
    request = bytearray(struct.pack("=2Q4I56x", offset, 4096, 0, 0, 1, 0))
    with file.open("rb") as stream:
        fcntl.ioctl(stream, _FIEMAP, request)
    in_file, in_image = struct.unpack_from("=2Q", request, 32)
    run("fallocate", "--punch-hole", "--offset", in_image + offset - in_file, "--length", 4096, image)
    space = os.statvfs(image)
    image.with_name("filler").write_bytes(bytes(space.f_bavail * space.f_frsize))
    yield
    image.with_name("filler").unlink()


@pytest.mark.parametrize("shared", [False, True])
def test_a_log_that_went_on_after_a_refused_write_is_whole_after_a_remount(tmp_path: Path, shared: bool) -> None:
    with mounted(tmp_path / "pool", "-t", "tmpfs", "-o", "size=34m", "tmpfs") as pool:
        run("mkfs.ext4", "-b", 4096, "-E", "lazy_itable_init=0", image := pool / "image", "32M")
        run("fallocate", "--length", "32M", image)
        with mounted(tmp_path / "volume", "-o", "loop", image) as volume:
            with contextlib.suppress(LogPoisoned), Log.open(volume / "log", create=True, shared=shared) as log:
                log.append(b"before").wait()
                with unwritable_block(volume / "log/wal-000000001", 8192, image), pytest.raises(LogPoisoned):
                    log.append(os.urandom(20_000)).wait()
            with Log.open(volume / "log", shared=shared) as log:
                log.append(b"after").wait()
                expected = list(log.payloads())
            del log     # A shared log keeps its page mapped, and so the file system busy.
            wait_until(lambda: is_unmounted(volume), "the end of the append thread")
            run("mount", "-o", "loop", image, volume)
            with Log.open(volume / "log") as log:
                assert list(log.payloads()) == expected and (expected[0], expected[-1]) == (b"before", b"after")
