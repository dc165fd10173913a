"""Parses the addresses of servers. Pure."""
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from kudu_storage.common.addresses import invalid_address, split_host_port
from kudu_storage.errors import InvalidArgument, WrongType

MASTER_PORT: Final = 7051
TABLET_SERVER_PORT: Final = 7050
_ADVICE: Final = "HOST:PORT, or a list of them"


class Address(NamedTuple):
    """The host and port of a server."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_addresses(given: str | Iterable[str], default_port: int = MASTER_PORT) -> tuple[Address, ...]:
    """Parse `host:port`, a comma-separated string of them, or a list. Raises InvalidArgument."""
    if isinstance(given, str):
        parts = given.split(",")
    elif isinstance(given, Iterable) and not isinstance(given, bytes | dict):
        parts = [part for one in given for part in _text(one).split(",")]
    else:
        raise WrongType(f"{given!r:.80} is not an address or a list of addresses", advice=_ADVICE)
    found = tuple(dict.fromkeys(_parse(part.strip(), default_port) for part in parts if part.strip()))
    if not found:
        raise InvalidArgument("no master address was specified", advice=_ADVICE)
    return found


def _text(one: Any) -> str:
    if not isinstance(one, str):
        raise WrongType(f"{one!r:.80} is not an address", advice=_ADVICE)
    return one


def _parse(text: str, default_port: int) -> Address:
    if "://" in text or "/" in text:
        raise InvalidArgument(f"{text!r:.200} is a URL, not the address of a server", advice=_ADVICE)
    host, port = split_host_port(text)
    if any(character.isspace() for character in host):
        raise invalid_address(text, "its host contains whitespace")
    return Address(host, default_port if port is None else port)
