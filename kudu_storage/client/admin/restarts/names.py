"""Finds the servers that an operator has named."""
import asyncio
import socket
from collections.abc import Iterable
from contextlib import suppress

from kudu_storage.client.admin.health import SurveyedServer
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import parse_addresses


async def servers_named(names: Iterable[str], servers: Iterable[SurveyedServer]) -> set[str]:
    """Return the UUIDs of the servers with these UUIDs, addresses, hosts or machine names. Raises KuduNotFound."""
    servers = list(servers)
    hosts = list(zip(await asyncio.gather(*map(_host_aliases, servers)), servers, strict=True))
    found: set[str] = set()
    for name in names:
        wanted = name.lower()
        by_host = {alias for aliases, _ in hosts if wanted in aliases for alias in aliases}
        # Masters have no machine name, so a machine includes those on the hosts of its tablet servers.
        by_machine = {alias for aliases, server in hosts if server.machine.lower() == wanted for alias in aliases}
        matches = {server.uuid for aliases, server in hosts
                   if wanted in (server.uuid, server.address.lower(), server.machine.lower())
                   or aliases & by_host or (aliases & by_machine and not server.machine)}
        if not name or not matches:
            raise statuses.cluster_error(
                statuses.NOT_FOUND, f"no server has the UUID, address, host or machine name {name!r:.80}",
                advice="a tablet server as `tserver list` prints it, or a master as it is written in MASTERS")
        found |= matches
    return found


async def _host_aliases(server: SurveyedServer) -> set[str]:
    """Return the host's name and IP addresses. A master is often written `db1` beside the tablet server `db1.lan`."""
    aliases = {host := parse_addresses(server.address)[0].host.lower()}
    with suppress(OSError, UnicodeError):       # such a server does not respond, so it counts as down anyway
        resolved = await asyncio.get_running_loop().getaddrinfo(host, 0, type=socket.SOCK_STREAM)
        aliases.update(str(entry[4][0]) for entry in resolved)
    return aliases
