"""Reads keys and passwords from the files and commands that flags name. All functions block."""
import codecs
import os
import shlex
import stat
from typing import Final

from kudu_storage.common.limits import MIB
from kudu_storage.common.process.child_output import CommandFailed, output_of
from kudu_storage.errors import InvalidArgument

FILE_BYTES_MAX: Final = 1 * MIB
_COMMAND_S: Final = 60.0


def read_file(flag: str, path: str, *, private: bool = False) -> bytes:
    """Read the file that a flag names. With `private`, reject it if it is world-readable. Raises InvalidArgument."""
    try:
        with open(path, "rb") as file:
            mode, data = os.fstat(file.fileno()).st_mode, file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise InvalidArgument(f"cannot read --{flag}: {error.strerror}", path=path) from None
    if len(data) > FILE_BYTES_MAX:
        raise InvalidArgument(f"the file of --{flag} is larger than the limit of {FILE_BYTES_MAX} bytes", path=path)
    if private and mode & stat.S_IROTH:
        raise InvalidArgument(f"--{flag} is world-readable", path=path,
                              advice="chmod o-r, or --allow_world_readable_credentials")
    return data


def read_pem(flag: str, path: str, *, private: bool = False) -> bytes:
    """Like read_file(), but names the mistakes for which OpenSSL has no useful message."""
    data = read_file(flag, path, private=private)
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise InvalidArgument(f"the file of --{flag} is encoded in UTF-16", path=path, advice="save it as ASCII")
    if b"-----END " not in data:
        raise InvalidArgument(f"the file of --{flag} is empty, truncated or not in PEM format", path=path)
    return data


def password_from(flag: str, command: str) -> bytes:
    """Return the command's output, or b"" without a command. Raises InvalidArgument, which reveals neither."""
    if not command.strip():
        return b""
    try:
        password = output_of(shlex.split(command), bytes_max=FILE_BYTES_MAX, timeout_s=_COMMAND_S).rstrip()
    except ValueError:
        raise InvalidArgument(f"--{flag} has an unclosed quotation mark") from None
    except CommandFailed as failure:
        raise InvalidArgument(f"--{flag} {failure}") from None
    if not password:
        raise InvalidArgument(f"--{flag} printed no password")
    return password
