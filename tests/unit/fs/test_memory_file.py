"""Files in memory, also in a Python that was built without os.memfd_create."""
import errno
import os

import pytest

from kudu_storage.fs.files.memory_file import create_memory_file


@pytest.fixture(autouse=True, params=["as it is", "without memfd_create"])
def python(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param != "as it is":
        monkeypatch.delattr(os, "memfd_create", raising=False)


def test_a_memory_file_is_on_no_disk_and_no_child_inherits_it() -> None:
    with open(create_memory_file("key"), "wb", buffering=0) as file:
        file.write(b"secret")
        path = f"/proc/self/fd/{file.fileno()}"
        assert os.readlink(path).startswith("/memfd:key") and not os.get_inheritable(file.fileno())
        with open(path, "rb") as again:
            assert again.read() == b"secret"


def test_the_kernels_refusal_is_raised() -> None:
    with pytest.raises(OSError) as raised:
        create_memory_file("x" * 300)
    assert raised.value.errno == errno.EINVAL
