"""The cluster's tablet servers and masters, as rows for a master's pages."""
import asyncio
from collections import Counter
from typing import Final, NamedTuple
from urllib.parse import quote

from consensus.transport.addresses import join_address
from kudu_servers.base.generic import printable
from kudu_servers.master.leader.catalog import Catalog
from kudu_servers.master.state.load_history import History
from kudu_servers.master.state.tservers import TServer
from kudu_servers.master.views.ports import MasterState
from kudu_servers.pages.metrics import Entity
from kudu_servers.pages.site import Row, Site
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.protos import enum_name, pb

_GLANCE_S: Final = 0.25


class SeenServer(NamedTuple):
    """A tablet server at one moment. `error` says why it is unavailable, or is None."""

    server: TServer
    row: Row
    error: str | None


class ServerViews:
    def __init__(self, site: Site, manager: MasterState, history: History) -> None:
        self._site, self._manager, self._history = site, manager, history
        self._asking: dict[str, asyncio.Task[pb.ServerEntryPB]] = {}        # used on the event loop

    def tablet_servers(self, catalog: Catalog | None) -> list[SeenServer]:
        """Return the registered tablet servers, the unavailable ones first."""
        tservers = self._manager.tservers

        def see(server: TServer) -> SeenServer:
            vitals, load, is_up = server.vitals, self._history.loads.get(server), tservers.is_responsive(server)
            has_disk = vitals is not None and vitals.disk_capacity_bytes
            return SeenServer(server, {
                "uuid": printable(server.uuid), "health": "HEALTHY" if is_up else "UNAVAILABLE",
                "state": "DEAD" if tservers.is_dead(server) else "LIVE", "silent_seconds": server.silent_s,
                "replicas": None if catalog is None else catalog.load.get(None, Counter())[server.uuid],
                "in_maintenance": None if catalog is None else server.uuid in catalog.in_maintenance,
                "location": server.location, **registered(server.registration),
                "rows_written_per_second": round(load.rows_written) if load and is_up else None,
                "rows_scanned_per_second": round(load.rows_scanned) if load and is_up else None,
                "memory_bytes": vitals.resident_bytes if vitals and is_up else None,
                "disk_free_bytes": vitals.disk_free_bytes if vitals and has_disk else None,
                "disk_capacity_bytes": vitals.disk_capacity_bytes if vitals and has_disk else None,
            }, None if is_up else _why_unavailable(server, tservers.is_dead(server)))

        seen = sorted(self._site.ask_each(tservers.by_uuid.values, see), key=lambda one: one.row["address"])
        return sorted(seen, key=lambda one: one.error is None)

    def unregistered_count(self, catalog: Catalog | None) -> int:
        """Count the servers that have replicas, but have not registered with this master."""
        if catalog is None:
            return 0
        known = self._manager.tservers.by_uuid
        return self._site.ask(lambda: len(catalog.load.get(None, Counter()).keys() - known.keys()))

    def registrations(self, catalog: Catalog) -> list[Entity]:
        """Return the metrics of each tablet server that is registered, has replicas, or is in maintenance mode."""
        tservers = self._manager.tservers

        def entity(uuid: bytes) -> Entity:
            if (server := tservers.by_uuid.get(uuid)) is not None:
                address, is_dead = registered(server.registration)["address"], tservers.is_dead(server)
            else:
                former = catalog.by_address.get(uuid, {})
                address = min((join_address(printable(host), port) for host, port in former), default="unknown")
                is_dead = uuid in catalog.load.get(None, ())
            return Entity("registration", {"uuid": printable(uuid), "address": address},
                          {"dead": is_dead, "in_maintenance": uuid in catalog.in_maintenance})

        return self._site.ask_each(
            lambda: sorted({*tservers.by_uuid, *catalog.load.get(None, ()), *catalog.in_maintenance}), entity)

    def masters(self) -> dict[str, pb.ServerEntryPB]:
        """Return what the masters report of themselves, by address. One that hangs costs an RPC timeout."""
        async def ask_all() -> dict[str, pb.ServerEntryPB]:
            addresses = self._master_addresses()
            entries = await asyncio.gather(*map(self._entry_of, addresses))
            return dict(zip(addresses, entries, strict=True))

        return self._site.wait_for(ask_all)

    def masters_at_a_glance(self) -> dict[str, pb.ServerEntryPB]:
        """Like masters(), but a master that does not respond at once has an empty entry."""
        async def ask_all() -> dict[str, pb.ServerEntryPB]:
            waiting = {address: task for address, task in self._asking.items() if not task.done()}
            asking = self._asking = {address: waiting.get(address) or start_task(self._entry_of(address))
                                     for address in self._master_addresses()}
            if new := set(asking.values()).difference(waiting.values()):
                await asyncio.wait(new, timeout=_GLANCE_S)
            return {address: task.result() if task.done() else pb.ServerEntryPB() for address, task in asking.items()}

        return self._site.wait_for(ask_all)

    async def _entry_of(self, address: str) -> pb.ServerEntryPB:
        """A single master does not ask itself, since it may be unable to reach the address that it advertises."""
        if self._master_addresses() != [address]:
            return await self._manager.group.entry_of(address)
        base = self._site.base
        return pb.ServerEntryPB(instance_id=base.status().node_instance, registration=base.registration(),
                                role="FOLLOWER" if self._manager.leader is None else "LEADER")

    def _master_addresses(self) -> list[str]:
        group, tablet = self._manager.group, self._manager.tablet
        if tablet is None:
            return group.listed or [join_address(*self._site.base.advertised[0])]
        return group.addresses(tablet.member.raft.state.configs.committed)


def _why_unavailable(server: TServer, is_dead: bool) -> str:
    if server.is_displaced:
        return "Another tablet server has registered at its address."
    if is_dead:
        return "It sends no heartbeats, and is presumed dead."
    if server.is_connected:
        return "It sends no heartbeats, although its connection is open. It may be frozen or cut off."
    return "It has closed its connection to this master, and sends no heartbeats."


def master_row(address: str, entry: pb.ServerEntryPB) -> Row:
    return {"uuid": entry.instance_id.permanent_uuid,
            "role": enum_name("kudu.consensus.RaftPeerPB.Role", entry.role) if entry.HasField("role") else None,
            **registered(entry.registration), "address": address, "error": entry.error.message or None}


def registered(registration: pb.ServerRegistrationPB) -> Row:
    """Return a server's registration as a row. The link's host is URL-quoted, because a server can claim any name."""
    scheme = "https" if registration.https_enabled else "http"
    urls = (f"{scheme}://{quote(address_text(address), safe=':[]')}/" for address in registration.http_addresses)
    return {"address": next(map(address_text, registration.rpc_addresses), None), "url": next(urls, None),
            "version": registration.software_version, "started_at": registration.start_time or None}


def address_text(host_port: pb.HostPortPB) -> str:
    return join_address(printable(host_port.host), host_port.port)
