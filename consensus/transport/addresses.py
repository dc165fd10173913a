"""Validates the "host:port" addresses of peers, which need a port and a host that can be resolved. Pure."""
from ipaddress import AddressValueError, IPv4Address, IPv6Address
from typing import Final

from kudu_storage.common.addresses import ADDRESS_ADVICE, invalid_address, is_ipv6, split_host_port
from kudu_storage.errors import InvalidArgument, WrongType

HOST_CHARACTERS_MAX: Final = 253


def split_address(address: str) -> tuple[str, int]:
    """Return the host and port. Raises InvalidArgument or WrongType."""
    if not isinstance(address, str):
        raise WrongType(f"an address must be a string, not {type(address).__name__} {address!r:.80}",
                        advice=ADDRESS_ADVICE)
    host, port = split_host_port(address)
    if port is None:
        raise invalid_address(address, "it has no port")
    if address.startswith("[") and not is_ipv6(host):
        raise invalid_address(address, f"{host!r} is not an IPv6 address")
    if not _is_host(host):
        raise invalid_address(address, f"{host!r} is not a valid host")
    return host, port


def join_address(host: str | bytes, port: int) -> str:
    """Return "host:port". Protobuf returns a host that is not UTF-8 as bytes, and split_address() rejects the result.
    """
    if isinstance(host, bytes):
        host = host.decode("ascii", "backslashreplace")
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_wildcard(address: str) -> bool:
    """Return whether the address means all interfaces, so that a server can listen on it but not be reached at it."""
    host = split_address(address)[0]
    return host == "0.0.0.0" or (is_ipv6(host) and int(IPv6Address(host.partition("%")[0])) == 0)


def check_callable(address: str, whose: str) -> None:
    """Raise InvalidArgument unless other servers can reach `whose` at this address."""
    if is_wildcard(address):
        raise InvalidArgument(f"{address} is a wildcard address, at which peers cannot reach {whose}",
                              advice=f"use the address at which peers reach {whose}")


def normalized_address(address: str) -> tuple[str, int]:
    """Return a value that is equal for two spellings of one address. Host names are not resolved."""
    host, port = split_address(address)
    return (IPv6Address(host).compressed if is_ipv6(host) else host.lower().rstrip("."), port)


def _is_host(host: str) -> bool:
    """Return whether this is a valid host name or IP address."""
    if not host or len(host) > HOST_CHARACTERS_MAX or not host.isprintable() or set(host) & set(" /\\:@[]?#,;\"'"):
        return is_ipv6(host)
    if not host.strip("0123456789."):
        try:
            IPv4Address(host)
        except AddressValueError:
            return False
        return True
    try:
        host.encode("idna")
    except UnicodeError:
        return False
    return True
