"""Addresses as people write them, "host:port": what can be one, and what another server can call. Pure.

An IPv6 address stands in brackets. Without them "::1:7051" is an address without a port as well, so it is none.
"""
from __future__ import annotations

from ipaddress import AddressValueError, IPv4Address, IPv6Address
from typing import Final

from kudu_storage.errors import InvalidArgument, WrongType

HOST_CHARACTERS_MAX: Final = 253
_ADVICE: Final = '"host:port", such as "db-4:7051", "10.0.0.4:7051" or "[fd00::4]:7051"'


def split_address(address: str) -> tuple[str, int]:
    """Host and port. Raises InvalidArgument, WrongType."""
    if not isinstance(address, str):
        raise WrongType(f"an address is text, not {type(address).__name__} {address!r:.80}", advice=_ADVICE)
    host, colon, port = address.rpartition(":")
    if not colon or _is_ipv6(address):
        raise _refused(address, "it has no port")
    if not port.isascii() or not port.isdigit() or not 0 < int(port[:9]) < 1 << 16:
        raise _refused(address, f"{port!r} is no port from 1 to 65535")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        if not _is_ipv6(host):
            raise _refused(address, f"{host!r} is no IPv6 address")
    elif not _is_host(host):
        raise _refused(address, f"{host!r} is no host" if host else "it has no host")
    return host, int(port)


def join_address(host: str | bytes, port: int) -> str:
    """Protobuf gives a host that is no UTF-8 as bytes: split_address() refuses what is made of that."""
    if isinstance(host, bytes):
        host = host.decode("ascii", "backslashreplace")
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_wildcard(address: str) -> bool:
    """Whether it stands for all of a machine's addresses: one can listen there, and not call there."""
    host = split_address(address)[0]
    return host == "0.0.0.0" or (_is_ipv6(host) and int(IPv6Address(host.partition("%")[0])) == 0)


def check_callable(address: str, whose: str) -> None:
    """That other servers can call `whose` there. Raises InvalidArgument."""
    if is_wildcard(address):
        raise InvalidArgument(f"{address} is every address of a machine, so no peer can call {whose} there",
                              advice=f"the address by which others reach {whose}")


def same_place(address: str) -> tuple[str, int]:
    """Equal for two ways to write one address. Names are not looked up."""
    host, port = split_address(address)
    return (IPv6Address(host).compressed if _is_ipv6(host) else host.lower().rstrip("."), port)


def _refused(address: str, why: str) -> InvalidArgument:
    return InvalidArgument(f"{address!r:.80} is no address: {why}", advice=_ADVICE)


def _is_ipv6(host: str) -> bool:
    try:
        IPv6Address(host)
    except AddressValueError:
        return False
    return True


def _is_host(host: str) -> bool:
    """What a resolver can be asked for: a name, or an IPv4 address."""
    if not host or len(host) > HOST_CHARACTERS_MAX or not host.isprintable() or set(host) & set(" /\\:@[]?#,;\"'"):
        # Of old programs: an IPv6 address of eight groups, which cannot be taken for one without a port.
        return _is_ipv6(host)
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
