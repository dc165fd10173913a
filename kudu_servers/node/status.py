"""What the descriptions of the nodes say about their group. Pure."""
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property

from kudu_servers.node.descriptions import Description, Distrust, Replica
from kudu_servers.node.directory import command
from kudu_servers.node.settings import node_address
from kudu_storage.client.admin.single_server import CATALOG
from kudu_storage.common.majority import majority_size


@dataclass(frozen=True)
class NodeStatus:
    """The state of a group, as one node finds it. `str()` gives it in a few sentences."""

    name: str
    """This node's name."""
    members: dict[str, str]
    """The addresses of the group's nodes, by name."""
    is_available: bool
    """Whether all tables can be read and written."""
    is_ready: bool
    """Whether this node is a voter of all tables."""
    failures_survived: int
    """How many more nodes may fail while the group stays available."""
    problems: tuple[str, ...]
    """What is wrong, each with a command if it needs one. It is empty if the group is healthy."""

    def __str__(self) -> str:
        nodes = ", ".join(f"{name} ({address})" for name, address in self.members.items())
        count = self.failures_survived
        verdict = f"The group is available, and survives {count or 'no'} further failure{'s' * (count > 1)}." \
            if self.is_available else "The group is not available."
        return "\n".join([f"This is node {self.name}." + (f" The members are {nodes}." if nodes else ""), verdict,
                          *self.problems])


@dataclass(frozen=True)
class Quorum:
    """One tablet, or the catalog.

    Attributes:
        replicas: Those that run, by the address of their node.
        newest: The leader's replica, or else one with the newest configuration.
        alive: The voters that run, and keep up with the leader if there is one.
    """

    replicas: dict[str, Replica]
    newest: Replica | None
    alive: set[str]

    @property
    def spare_count(self) -> int:
        """How many more voters may fail. It is negative without a majority."""
        return -1 if self.newest is None else len(self.alive) - majority_size(len(self.newest.voters))

    @property
    def is_available(self) -> bool:
        return self.spare_count >= 0 and any(replica.leader for replica in self.replicas.values())

    @property
    def survivors(self) -> dict[str, Replica]:
        """The replicas that run and are voters."""
        voters = [] if self.newest is None else self.newest.voters
        return {address: replica for address, replica in self.replicas.items() if replica.uuid in voters}

    @property
    def has_lost_majority(self) -> bool:
        return self.newest is not None and self.spare_count < 0 and \
            len(self.survivors) < majority_size(len(self.newest.voters))


@dataclass
class Survey:
    """The group as the node in `directory` finds it.

    Attributes:
        names: The names that this node knows, by address.
        found: What each address has responded, or why it has not.
        nodes, absent: The same, for the nodes of this group and for all other addresses.
    """

    directory: str
    address: str
    names: Mapping[str, str]
    found: Mapping[str, Description | str]

    def __post_init__(self) -> None:
        described = {at: one for at, one in self.found.items() if isinstance(one, Description)}
        cluster_id = _own_cluster(self.address, described)
        self.nodes = {at: one for at, one in described.items() if one.cluster_id in ("", cluster_id)}
        self.absent = {at: one if isinstance(one, str) else "a node of another group is there"
                       for at, one in self.found.items() if at not in self.nodes}
        newest = _newest(self._replicas(CATALOG))
        self.members = [] if newest is None else sorted(node_address(at) for at in newest.peers.values() if at)
        self.distrusted = [at for at in self.members if isinstance(self.found.get(at), Distrust)]
        self.foreign = [at for at in described if at not in self.nodes and at not in self.members]
        self.outsiders = {at for one in self.nodes.values() for at in one.outsiders}
        self.full = [at for at in self.members if at in self.nodes and self.nodes[at].is_full]

    @property
    def is_alone(self) -> bool:
        """Whether this node's own catalog has no other member."""
        catalog = self._replicas(CATALOG).get(self.address)
        return catalog is not None and list(catalog.peers) == [catalog.uuid]

    def name(self, address: str) -> str:
        if address in self.nodes:
            return self.nodes[address].name
        names = [one.names.get(address) for one in self.nodes.values()]
        return next(filter(None, [*names, self.names.get(address)]), address)

    def _replicas(self, tablet_id: str) -> dict[str, Replica]:
        return {at: one.replicas[tablet_id] for at, one in self.nodes.items() if tablet_id in one.replicas}

    def quorum(self, tablet_id: str) -> Quorum:
        replicas = self._replicas(tablet_id)
        if (newest := _newest(replicas)) is None:
            return Quorum({}, None, set())
        alive = {replica.uuid for replica in replicas.values() if replica.leader or not newest.leads}
        if newest.leads:
            if tablet_id != CATALOG:        # A tablet server that is no node may have joined the cluster.
                alive.update(uuid for uuid, at in newest.peers.items() if at not in self.members)
            alive &= set(newest.healthy)
        return Quorum(replicas, newest, alive & set(newest.voters))

    @cached_property
    def leader(self) -> str | None:
        """The address of the node that has the leader master."""
        catalog = self.quorum(CATALOG)
        return next((at for at, replica in catalog.replicas.items() if replica is catalog.newest
                     and catalog.is_available and self.nodes[at].tablets is not None), None)

    @cached_property
    def tablets(self) -> dict[str, str]:
        """The names of the tables by tablet ID: those of the catalog or, without a leader, those of the replicas."""
        if self.leader is not None:
            return self.nodes[self.leader].tablets or {}
        return {tablet_id: replica.table for at, one in self.nodes.items() if at in self.members
                for tablet_id, replica in one.replicas.items() if tablet_id != CATALOG}

    @cached_property
    def quorums(self) -> dict[str, Quorum]:
        return {tablet_id: self.quorum(tablet_id) for tablet_id in [CATALOG, *self.tablets]}

    def lacking(self, address: str) -> list[str]:
        """Return the tablets of which a node is not the one voter at its address, although they need it."""
        def has(tablet_id: str, quorum: Quorum) -> bool:
            own, newest = quorum.replicas.get(address), quorum.newest
            if newest is None or not quorum.is_available or (own is not None and not own.leader):
                return False
            if own is None:
                return bool(self.outsiders & {*newest.peers.values()}) and len(quorum.alive) >= len(self.members)
            # A predecessor that is still a voter would count against the majority at the next failure.
            has_predecessor = list(newest.peers.values()).count(newest.peers.get(own.uuid, "")) > 1
            return own.uuid in quorum.alive and own.uuid in own.voters and own.is_readable and not has_predecessor

        return [tablet_id for tablet_id, quorum in self.quorums.items() if not has(tablet_id, quorum)]

    def is_ready(self, address: str) -> bool:
        return self.leader is not None and address in self.members and not self.lacking(address) \
            and address not in self.full

    def status(self) -> NodeStatus:
        is_available = self.leader is not None and all(quorum.is_available for quorum in self.quorums.values())
        spare_count = min(quorum.spare_count for quorum in self.quorums.values()) if is_available else 0
        return NodeStatus(self.name(self.address), {self.name(at): at for at in self.members}, is_available,
                          self.is_ready(self.address), max(spare_count - len(self.full), 0), tuple(self._problems()))

    def _problems(self) -> Iterator[str]:
        for at in dict.fromkeys([self.address, *(self.members or self.absent)]):
            if at in self.absent:
                yield f"Node {self.name(at)} does not respond: {self.absent[at]}."
            elif at in self.nodes:
                yield from (f"Node {self.name(at)}: {trouble}." for trouble in self.nodes[at].troubles)
        for at in self.foreign:
            yield (f"The node at {at} belongs to another group, which has other rows. If one of the groups was founded "
                   "by mistake, start its nodes on empty directories; otherwise correct their peers.")
        if self.nodes and not self.members:
            yield "No node that responds has a catalog. A new group starts once all of its nodes run."
        elif self.address not in self.members and self.leader is not None:
            yield from self._as_stranger()
        yield from self._unavailable_tables()
        for at in self.members if self.leader is not None else ():
            behind = [one for one in self.lacking(at) if self.quorums[one].is_available] if at in self.nodes else []
            if behind:
                yield f"Node {self.name(at)} is catching up on {self.text_of(behind)}."

    def _as_stranger(self) -> Iterator[str]:
        name, catalog = self.name(self.address), self.quorums[CATALOG]
        if self.address in catalog.survivors:
            yield "The group still has another address for this node."
        elif name in map(self.name, self.members):
            yield (f"The group has a node {name} at another address. If that one is gone, run "
                   f"{command('remove', self.directory, name)}.")
        else:
            yield f"This node is no member of the group. To add it, run {command('add', self.directory)}."

    def _unavailable_tables(self) -> Iterator[str]:
        lost = [tablet_id for tablet_id, quorum in self.quorums.items() if quorum.has_lost_majority]
        if lost:
            way_out = "Start the nodes that are down, or repair the network to them."
            if self.distrusted:
                way_out = "Give all nodes a `tls` with which they accept each other."
            elif self.address in (survivors := self.quorums[CATALOG].survivors):
                way_out += f" If their files are lost for good, run {command('recover', self.directory)}."
            elif survivors:
                way_out += f" If their files are lost for good, see the status of node {self.name(min(survivors))}."
            yield f"Too few nodes run with {self.text_of(lost)}. {way_out}"
        if unseen := [tablet_id for tablet_id in self.tablets if self.quorums[tablet_id].newest is None]:
            yield (f"No node that responds runs a replica of {self.text_of(unseen)}. Drop a table whose files are lost "
                   "for good, and restore it from a backup.")
        electing = [tablet_id for tablet_id, quorum in self.quorums.items() if quorum.newest and tablet_id not in lost
                    and not (self.leader if tablet_id == CATALOG else quorum.is_available)]
        if electing:
            yield f"The nodes are electing a leader for {self.text_of(electing)}."

    def text_of(self, tablet_ids: list[str]) -> str:
        names = list(dict.fromkeys("the catalog" if one == CATALOG else f"table {self.tablets[one]!r}"
                                   for one in tablet_ids))
        return ", ".join(names[:5]) + (f" and {len(names) - 5} more" if len(names) > 5 else "")


def _newest(replicas: Mapping[str, Replica]) -> Replica | None:
    term = max((replica.term for replica in replicas.values() if replica.leads), default=None)
    return max(replicas.values(), default=None,
               key=lambda replica: (replica.leads and replica.term == term, replica.config_index))


def _own_cluster(address: str, nodes: Mapping[str, Description]) -> str:
    """An outdated address in `peers` may lead to another group."""
    def rank(at: str) -> tuple[bool, ...]:
        catalog = nodes[at].catalog
        return at == address, catalog is not None and address in map(node_address, filter(None, catalog.peers.values()))

    best = max((at for at, one in nodes.items() if one.cluster_id), key=rank, default=None)
    return "" if best is None else nodes[best].cluster_id
