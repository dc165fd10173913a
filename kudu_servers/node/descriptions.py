"""What a node says about itself, and the RPC that asks for it. Runs on an event loop."""
import asyncio
import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass, fields
from typing import Any, Final

from consensus.raft.progress import Health
from consensus.transport.addresses import split_address
from kudu_servers.base.generic import printable
from kudu_servers.node.settings import master_address
from kudu_servers.tablet_manager.manager import TabletManager
from kudu_storage.client.admin.single_server import CATALOG
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.servers import Servers
from kudu_storage.errors import AuthenticationRefused, NoSuchMethod, RpcError, TlsRequired
from kudu_storage.rpc.core.framing import Method
from kudu_storage.rpc.services import Service

_SERVICE: Final = "kudu_storage.NodeService"


@dataclass(frozen=True)
class Replica:
    """A running replica of a tablet or of the catalog.

    Attributes:
        leader: None also if it has lost contact with the leader of its term.
        peers, voters, config_index: Its committed Raft configuration, with the addresses by UUID. A follower gives
            a pending one instead, because that decides the next election.
        healthy: The members that keep up with it, if it leads.
    """

    uuid: str
    table: str
    term: int
    leader: str | None
    last: list[int]
    commit_index: int
    applied_index: int
    is_readable: bool
    peers: dict[str, str]
    voters: list[str]
    config_index: int
    healthy: list[str]

    @property
    def leads(self) -> bool:
        return self.leader == self.uuid


@dataclass(frozen=True)
class Description:
    """One node.

    Attributes:
        names: Those of the members that it knows, by address.
        callers: The addresses of the nodes that send heartbeats to its master.
        replicas: By tablet ID, including the catalog's.
        tablets: The names of the tables by tablet ID, if this node has the leader master.
        is_full: Whether its disk is down to the reserve, so that it soon takes no more operations.
        outsiders: The addresses of the cluster's tablet servers that are no nodes.
    """

    name: str
    address: str
    names: dict[str, str]
    cluster_id: str
    troubles: list[str]
    callers: list[str]
    replicas: dict[str, Replica]
    tablets: dict[str, str] | None
    is_full: bool
    outsiders: list[str]

    @property
    def catalog(self) -> Replica | None:
        return self.replicas.get(CATALOG)


class Distrust(str):
    """Why a server that runs has given no description: it and this process do not accept each other."""


def replicas_of(manager: TabletManager, uuid: str) -> dict[str, Replica]:
    found = {}
    for tablet in manager.tablets():
        if (status := tablet.status()) is not None:
            config = (None if status.leader_id == uuid else status.pending_config) or status.committed_config
            leader = None if status.failed_elections else status.leader_id
            found[tablet.tablet_id] = Replica(
                uuid, printable(tablet.superblock.table_name), status.term, leader, list(status.last),
                status.commit_index, tablet.rows.applied_index, tablet.has_caught_up,
                {peer.peer_id: peer.address for peer in config.peers}, list(config.voters), config.opid_index,
                [uuid, *(peer.peer_id for peer in status.peers if peer.health is Health.HEALTHY)])
    return found


def node_service(describe: Callable[[], Description]) -> Service:
    return Service(_SERVICE, {"Describe": lambda _: json.dumps(asdict(describe())).encode()})


async def describe_all(servers: Servers, addresses: Iterable[str], timeout_s: float) -> dict[str, Description | str]:
    """Return the description of the node at each address, or why there is none."""
    async def describe(address: str) -> Description | str:
        channel = servers.channel(Address(*split_address(master_address(address))))
        try:
            reply = await channel.call(Method(_SERVICE, "Describe"), b"", timeout_s=timeout_s)
        except NoSuchMethod:
            return "the server at the next port is no node, or is still starting"
        except RpcError as error:
            why = error.detail.removeprefix(f"{_SERVICE}.Describe: ")
            return Distrust(why) if isinstance(error, AuthenticationRefused | TlsRequired) else why
        value = json.loads(bytes(reply.message))
        replicas = {tablet_id: _made(Replica, one) for tablet_id, one in value["replicas"].items()}
        return _made(Description, {**value, "replicas": replicas})

    asked = list(dict.fromkeys(addresses))
    return dict(zip(asked, await asyncio.gather(*map(describe, asked)), strict=True))


def _made[Value: (Replica, Description)](cls: type[Value], values: Mapping[str, Any]) -> Value:
    """A later release may say more."""
    return cls(**{one.name: values[one.name] for one in fields(cls)})
