"""/dump-entities: the catalog and the servers, with the keys and values of Kudu's response."""
import time
from collections.abc import Iterable
from functools import partial

from kudu_servers.base.generic import printable
from kudu_servers.master.rules.entries import TableState, TabletState
from kudu_servers.master.state.sys_catalog import Entry, SysCatalog
from kudu_servers.master.views.ports import MasterState
from kudu_servers.master.views.servers import ServerViews, address_text
from kudu_servers.pages.site import Row, Site, paced
from kudu_storage.common.protos import enum_name, pb


def dump_entities(site: Site, manager: MasterState, servers: ServerViews) -> Row:
    """Read this master's own replica of the catalog, so that followers respond too, as Kudu's do."""
    tablet = site.ask(lambda: manager.tablet)
    if tablet is None:
        return {"error": "Service unavailable: CatalogManager is not running"}
    rows = SysCatalog(tablet, site.base.flags["max_cell_size_bytes"])
    tables, tablets = (site.wait_for(partial(rows.read, kind)) for kind in (Entry.TABLE, Entry.TABLET))
    return {
        "tables": [{"table_id": printable(key), "table_name": printable(entry.name), "state": "RUNNING"}
                   for key, entry in paced(tables.items()) if entry.state == TableState.RUNNING],
        "tablets": [_tablet(key, entry) for key, entry in paced(tablets.items()) if entry.state == TabletState.RUNNING],
        "masters": [_server(entry.instance_id, entry.registration,
                            role=enum_name("kudu.consensus.RaftPeerPB.Role", entry.role))
                    for entry in servers.masters().values()],
        "tablet_servers": [_server(seen.server.instance, seen.server.registration, live=seen.row["state"] == "LIVE",
                                   millis_since_heartbeat=int(1000 * seen.row["silent_seconds"]))
                           for seen in paced(servers.tablet_servers(None))]}


def _tablet(tablet_id: bytes, entry: pb.SysTabletsEntryPB) -> Row:
    row: Row = {"table_id": printable(entry.table_id), "tablet_id": printable(tablet_id), "state": "RUNNING"}
    if entry.HasField("consensus_state"):
        state = entry.consensus_state
        row["replicas"] = [{"type": enum_name("kudu.consensus.RaftPeerPB.MemberType", peer.member_type),
                            "server_uuid": printable(peer.permanent_uuid), "addr": address_text(peer.last_known_addr)}
                           for peer in state.committed_config.peers]
        if state.leader_uuid:
            row["leader"] = printable(state.leader_uuid)
    return row


def _server(instance: pb.NodeInstancePB, registration: pb.ServerRegistrationPB, **more: object) -> Row:
    def texts(addresses: Iterable[pb.HostPortPB], prefix: str = "") -> list[str]:
        return [prefix + address_text(address) for address in addresses]

    started_at = registration.start_time
    return {"uuid": printable(instance.permanent_uuid), "rpc_addrs": texts(registration.rpc_addresses),
            "http_addrs": texts(registration.http_addresses, "https://" if registration.https_enabled else "http://"),
            **more, "version": printable(registration.software_version),
            "start_time": time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(started_at))
            if 0 < started_at < 1 << 37 else "<unknown>"}       # another server may report any time
