"""Where the replicas are, and what keeps the cluster from being fully replicated."""
from collections.abc import Iterator
from typing import Any, NamedTuple

from consensus.raft.status import Status
from kudu_servers.master.server import Master
from kudu_servers.tablet_manager.files import MASTERS_TABLET
from kudu_storage.fs.superblock import READY
from sim.cluster.cluster import Cluster, Server
from sim.cluster.probes import probe


class ReplicaState(NamedTuple):
    """state: the name of a TabletStatePB. raft: None unless it runs."""

    state: str
    text: str
    has_data: bool
    raft: Status | None


class CatalogTablet(NamedTuple):
    """A tablet that is not deleted, as the leader master knows it. `leader` and `members` are UUIDs."""

    table_id: str
    table_name: str
    replication_factor: int
    leader: str
    members: tuple[str, ...]


class ServerState(NamedTuple):
    """catalog: by tablet id, with the masters' own tablet. Only a master that leads has one."""

    uuid: str
    replicas: dict[str, ReplicaState]
    catalog: dict[str, CatalogTablet] | None


class Census:
    """The state of all servers, read one after the other.

    Attributes:
        states: Of the servers that run.
        servers: The same servers by UUID.
        tablets: The leader master's catalog, which includes its own tablet. Empty if no master leads.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._master_count, self._expected = len(cluster.masters), cluster.servers
        self.states = {server: state for server in self._expected if (state := probe(server, _state_of))}
        self.servers = {state.uuid: server for server, state in self.states.items()}
        leaders = [state for state in self.states.values() if state.catalog]
        self.tablets = max(leaders, key=lambda state: state.replicas[MASTERS_TABLET].raft.term).catalog \
            if leaders else {}

    def replica(self, uuid: str | None, tablet_id: str) -> ReplicaState | None:
        return self.states[self.servers[uuid]].replicas.get(tablet_id) if uuid in self.servers else None

    def uuid_of(self, server: Server) -> str | None:
        return self.states[server].uuid if server in self.states else None

    def leader_of(self, tablet_id: str) -> Status | None:
        """The state of the leader that the master knows, if that still leads."""
        uuid = self.tablets[tablet_id].leader if tablet_id in self.tablets else None
        replica = self.replica(uuid, tablet_id)
        return replica.raft if replica and replica.raft and replica.raft.leader_id == uuid else None

    def unregistered(self) -> list[str]:
        """The running tablet servers that the leader master does not know. There must be a leader."""
        known = probe(self.servers[self.tablets[MASTERS_TABLET].leader], _registered) or ()
        return [str(server) for uuid, server in self.servers.items()
                if server.kind == "tserver" and uuid.encode() not in known]

    def problems(self) -> Iterator[str]:
        """What keeps the cluster from being fully replicated."""
        yield from (f"{server} does not run" for server in self._expected if server not in self.states)
        for tablet_id in self.tablets or [MASTERS_TABLET]:
            if problem := self.problem_of(tablet_id):
                yield f"tablet {tablet_id} {problem}"

    def problem_of(self, tablet_id: str) -> str | None:
        """What keeps one tablet from being fully replicated."""
        if (leader := self.leader_of(tablet_id)) is None:
            return "has no leader that the master knows"
        tablet = self.tablets[tablet_id]
        factor = self._master_count if tablet_id == MASTERS_TABLET else tablet.replication_factor
        for uuid in tablet.members:
            replica = self.replica(uuid, tablet_id)
            if replica is None or replica.raft is None:
                return f"does not run on {self.servers.get(uuid, uuid)}: {replica.text if replica else 'no replica'}"
        rafts = {uuid: self.replica(uuid, tablet_id).raft for uuid in tablet.members}
        config = leader.committed_config
        machines = [server.machine for uuid in tablet.members if (server := self.servers[uuid]).machine]
        if len(set(machines)) < len(machines):
            return f"has replicas on the machines {sorted(machines)}"
        members = {self.servers.get(peer.peer_id): peer for peer in config.peers}
        taken = {server.machine for server, peer in members.items() if server and server.machine and not peer.replace}
        has_spare = any(server.kind == "tserver" and server not in members and server.machine not in taken
                        for server in self._expected)
        if leader.pending_config is not None or config.voters != tablet.members or len(config.peers) != factor \
                or (has_spare and any(peer.replace for peer in config.peers)):
            return (f"needs {factor} voters and has {config}, with {leader.pending_config} pending; the master knows "
                    f"{','.join(tablet.members)}")
        # By the leader's figures, because writes may have gone on between reading two servers.
        matched = {peer.peer_id: peer.match_index for peer in leader.peers}
        for uuid, raft in rafts.items():
            if (raft.term, raft.last.term, raft.leader_id, raft.committed_config.opid_index) != \
                    (leader.term, leader.term, tablet.leader, config.opid_index) \
                    or max(matched.get(uuid, 0), raft.last.index) < leader.commit_index:
                return (f"has not caught up on {self.servers[uuid]}: it is at {raft.last} in term {raft.term}, and the "
                        f"leader at {leader.last} in term {leader.term}")
        return None


def replication_problems(cluster: Cluster) -> list[str]:
    """Empty if all servers run, and each tablet and the catalog has a leader and exactly its caught-up voters."""
    return list(Census(cluster).problems())


def registered_tservers(cluster: Cluster) -> set[str]:
    """The UUIDs that any running master knows, or has in maintenance mode."""
    return {uuid.decode() for master in cluster.masters for uuid in probe(master, _registered) or ()}


def _registered(master: Any) -> list[bytes]:
    return [*master.tservers.by_uuid, *(master.leader.catalog.in_maintenance if master.leader else ())]


def _state_of(server: Any) -> ServerState:
    replicas = {tablet_id: ReplicaState(replica.state.name, replica.text,
                                        replica.tablet is not None or replica.stored.data_state == READY,
                                        replica.status())
                for tablet_id, replica in server.manager.replicas.items()}
    if not isinstance(server, Master) or server.leader is None or (raft := replicas[MASTERS_TABLET].raft) is None:
        return ServerState(server.uuid, replicas, None)
    members = tuple(peer.peer_id for peer in raft.committed_config.peers)
    catalog = {MASTERS_TABLET: CatalogTablet("", "", len(members), server.uuid, members)}
    for tablet in server.leader.catalog.tablets.values():
        if not tablet.is_gone:
            catalog[tablet.id.decode()] = CatalogTablet(
                tablet.table.id.decode(), tablet.table.name, tablet.table.entry.num_replicas,
                tablet.known.leader.decode(), tuple(uuid.decode() for uuid in tablet.known.members))
    return ServerState(server.uuid, replicas, catalog)
