"""The `instance` file: which server a directory belongs to. Does blocking I/O."""
import os
from typing import Final, NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.common.protos import pb
from kudu_storage.fs.files.key_providers import WrappedKey
from kudu_storage.fs.files.pb_container import as_text, container_bytes, read_single, write_single
from kudu_storage.fs.files.server_keys import wrapped_key_in

TYPE: Final = "kudu.InstanceMetadataPB"


class Instance(NamedTuple):
    """Identity of a server's directories."""

    uuid: str               # 32 lowercase hexadecimal digits
    format_stamp: str       # when and where it was formatted, for people
    key: WrappedKey | None = None       # if the server's files are encrypted


def read_instance(path: str | os.PathLike[str]) -> Instance:
    """Read the file. Raises Unsupported for a server with multi-tenancy, and otherwise as `read_single` does."""
    message = read_single(path, pb.InstanceMetadataPB)
    return Instance(uuid=message.uuid.decode("latin-1"), format_stamp=as_text(message.format_stamp),
                    key=wrapped_key_in(message, os.fspath(path)))


def write_instance(path: str | os.PathLike[str], instance: Instance, *, disk: Disk | None = None,
                   mode: int | None = None) -> None:
    """Replace the file durably. Raises DiskError."""
    write_single(path, _message_of(instance), disk=disk, mode=mode)


def instance_bytes(instance: Instance) -> bytes:
    """Return the content of an instance file."""
    return container_bytes(TYPE, [_message_of(instance).SerializeToString()])


def _message_of(instance: Instance) -> pb.InstanceMetadataPB:
    message = pb.InstanceMetadataPB()
    message.uuid, message.format_stamp = instance.uuid.encode(), instance.format_stamp
    if instance.key is not None:
        message.server_key, message.server_key_iv = instance.key.material.hex(), instance.key.iv.hex()
        message.server_key_version = instance.key.version
    return message
