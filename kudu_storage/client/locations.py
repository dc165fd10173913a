"""Tablets, their replicas and their servers, with kudu-python's API."""
from kudu_storage.client.cluster.tablets import Tablet, TabletServer


class TabletServerInfo:
    """A tablet server, as kudu-python's TabletServer."""

    __slots__ = ("_server",)

    def __init__(self, server: TabletServer) -> None:
        self._server = server

    def uuid(self) -> str:
        """Return the server's UUID."""
        return self._server.uuid

    def hostname(self) -> str:
        """Return the host of the server's RPC address."""
        return self._server.address.host

    def port(self) -> int:
        """Return the port of the server's RPC address."""
        return self._server.address.port

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TabletServerInfo) and self._server[:2] == other._server[:2]

    def __hash__(self) -> int:
        return hash(self._server[:2])

    def __repr__(self) -> str:
        return f"<TabletServer {self.uuid()} at {self._server.address}>"


class Replica:
    """One replica of a token's tablet."""

    def __init__(self, server: TabletServer, is_leader: bool) -> None:
        self._server, self._is_leader = server, is_leader

    def is_leader(self) -> bool:
        """Return whether the replica was the leader when the token was built."""
        return self._is_leader

    def ts(self) -> TabletServerInfo:
        """Return the tablet server that hosts the replica."""
        return TabletServerInfo(self._server)


class TokenTablet:
    """The tablet that a token reads: kudu-python's Tablet."""

    def __init__(self, tablet: Tablet) -> None:
        self._tablet = tablet

    def id(self) -> str:
        """Return the tablet's ID."""
        return self._tablet.id

    def replicas(self) -> list[Replica]:
        """Return the tablet's replicas."""
        leader = self._tablet.leader
        return [Replica(server, leader is not None and server.uuid == leader.uuid) for server in self._tablet.replicas]
