"""Parses "host:port" addresses, for clients, servers and tools. Pure."""
from ipaddress import AddressValueError, IPv6Address
from typing import Final

from kudu_storage.errors import InvalidArgument

ADDRESS_ADVICE: Final = '"host:port", such as "db-4:7051", "10.0.0.4:7051" or "[fd00::4]:7051"'


def split_host_port(address: str) -> tuple[str, int | None]:
    """Return the host, without brackets, and the port, which is None if the address has none.

    An IPv6 address needs brackets before a port: "::1:7051" is itself an IPv6 address, and so has no port. Whether the
    host is a valid name is not checked.

    Raises:
        InvalidArgument: The host is missing, the brackets are malformed, or the port is not a number from 1 to 65535.
    """
    if address.startswith("["):
        host, closed, rest = address[1:].partition("]")
        if not closed or (rest and not rest.startswith(":")):
            raise invalid_address(address, "its brackets are malformed")
        port = rest[1:] if rest else None
    else:
        host, colon, port = address.rpartition(":")
        is_all_host = ":" in host and port != "" and not (is_ipv6(host) and _is_port(port))
        if not colon or is_all_host or is_ipv6(address):
            host, port = address, None
    if not host:
        raise invalid_address(address, "it has no host")
    if port is None:
        return host, None
    if not _is_port(port):
        raise invalid_address(address, f"{port!r:.40} is not a port from 1 to 65535")
    return host, int(port.lstrip("0"))


def _is_port(text: str) -> bool:
    digits = text.lstrip("0")
    return digits.isascii() and digits.isdigit() and len(digits) <= 5 and int(digits) <= 65535


def is_ipv6(host: str) -> bool:
    """Whether the host is an IPv6 address, written without brackets."""
    try:
        IPv6Address(host)
    except AddressValueError:
        return False
    return True


def invalid_address(address: str, why: str) -> InvalidArgument:
    """The error for an address that cannot be used."""
    return InvalidArgument(f"invalid address {address!r:.200}: {why}", advice=ADDRESS_ADVICE)
