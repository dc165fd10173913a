"""Reads a cluster key from a file or from the output of a command. No error quotes either. All functions block."""
import base64
import codecs
import os
import re
import shlex
import stat
from typing import Final

from kudu_storage.common.process.child_output import CommandFailed, TooMuchOutput, output_of
from kudu_storage.errors import InvalidArgument, MissingKey

_TEXT_BYTES_MAX: Final = 4096
_COMMAND_TIMEOUT_S: Final = 60
_FORM: Final = "a 256-bit key, as 64 hexadecimal digits or 44 characters of base64"


def read_key_file(path: str | os.PathLike[str], *, allow_world_readable: bool = False) -> bytes:
    """Return the 32-byte key that a file holds in hexadecimal or base64.

    Raises:
        MissingKey: The file cannot be read.
        InvalidArgument: It holds something else, or all users may read it.
    """
    name = os.fspath(path)
    try:
        with open(name, "rb") as file:
            mode, data = os.fstat(file.fileno()).st_mode, file.read(_TEXT_BYTES_MAX + 1)
    except OSError as error:
        if re.fullmatch("[0-9A-Fa-f]{64}|[0-9A-Za-z+/_-]{43}=", os.fsdecode(name).strip()):
            raise MissingKey(f"cannot read the key file, whose name looks like a key: {error.strerror}",
                             advice="the path of a file that holds the key") from None
        raise MissingKey(f"cannot read the key file: {error.strerror}", path=name) from None
    if mode & stat.S_IROTH and not allow_world_readable:
        raise InvalidArgument("the key file is world-readable", path=name, advice="chmod o-r")
    return parse_key(data, f"the key file {name}")


def run_key_command(command: str) -> bytes:
    """Return the key that a command prints. It runs without a shell. Raises MissingKey or InvalidArgument."""
    try:
        program, *arguments = shlex.split(command)
    except ValueError:
        raise InvalidArgument("the key command is empty or has an unclosed quotation mark") from None
    try:
        output = output_of([program, *arguments], bytes_max=_TEXT_BYTES_MAX, timeout_s=_COMMAND_TIMEOUT_S,
                           shows_errors=True)
    except TooMuchOutput as failure:
        raise InvalidArgument(f"the key command {failure}", advice=f"a command that prints only {_FORM}") from None
    except CommandFailed as failure:
        raise MissingKey(f"the key command {failure}") from None
    return parse_key(output, "the output of the key command")


def parse_key(data: bytes, source: str) -> bytes:
    """Parse a key in UTF-8 or UTF-16, ignoring white space. Raises InvalidArgument, which names `source`."""
    is_wide = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    if len(data) <= _TEXT_BYTES_MAX:
        text = "".join(data.decode("utf-16" if is_wide else "utf-8-sig", "replace").split())
        if re.fullmatch("[0-9A-Fa-f]{64}", text):
            return bytes.fromhex(text)
        # The padding tells base64 from a hexadecimal key that was cut short.
        if re.fullmatch("[0-9A-Za-z+/_-]{43}=", text):
            return from_base64(text)
    raise InvalidArgument(f"{source} must hold only {_FORM}{'' if data else ', but it is empty'}",
                          advice="openssl rand -hex 32 for a new key")


def from_base64(text: str) -> bytes:
    """Decode the standard or the URL-safe alphabet, with or without padding. Raises ValueError.

    `urlsafe_b64decode()` warns that it is going to discard "+" and "/".
    """
    return base64.b64decode((text + "==").replace("-", "+").replace("_", "/"))
