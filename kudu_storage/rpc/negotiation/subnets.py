"""Kudu's --trusted_subnets: the addresses from which a server accepts unencrypted connections."""
import fcntl
import socket
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final

from kudu_storage.errors import InvalidArgument

Subnet = IPv4Network | IPv6Network
# Kudu's default, and the same kinds of addresses in IPv6, which Kudu 1.18 does not speak.
_PRIVATE: Final = "127.0.0.0/8,10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,169.254.0.0/16,::1/128,fc00::/7,fe80::/10"
_SIOCGIFADDR, _SIOCGIFNETMASK = 0x8915, 0x891B
_IFREQ_BYTES: Final = 40
_IFREQ_ADDRESS: Final = slice(20, 24)


def trusted_subnets(flag: str | None = None) -> tuple[Subnet, ...]:
    """Parse the flag. None stands for the default: the private subnets and those of this machine's interfaces."""
    if flag is None:
        return (*trusted_subnets(_PRIVATE), *_own_subnets())
    try:
        return tuple(ip_network(part.strip(), strict=False) for part in flag.split(",") if part.strip())
    except ValueError as error:
        raise InvalidArgument(f"invalid trusted subnets: {error}",
                              advice='a list like "10.0.0.0/8,192.0.2.0/24"') from None


def is_trusted(host: str, subnets: Sequence[Subnet] | None = None) -> bool:
    """Return whether this address may connect unencrypted. Without `subnets`, every non-public address may."""
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return True
    address = getattr(address, "ipv4_mapped", None) or address
    if subnets is None:
        return address.is_private or address.is_loopback or address.is_link_local
    return any(address in subnet for subnet in subnets)


def _own_subnets() -> Iterator[Subnet]:
    """Yield the subnet of each interface's first IPv4 address. This asks only the kernel, and sends nothing.

    Unlike in Kudu, a public address stands only for itself: at a hosting provider, its neighbors are other customers.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as handle:
        for _, name in socket.if_nameindex():
            request = name.encode().ljust(_IFREQ_BYTES, b"\0")
            try:
                address, mask = (socket.inet_ntoa(fcntl.ioctl(handle, what, request)[_IFREQ_ADDRESS])
                                 for what in (_SIOCGIFADDR, _SIOCGIFNETMASK))
            except OSError:     # it has no such address
                continue
            yield IPv4Network(address if ip_address(address).is_global else f"{address}/{mask}", strict=False)
