"""Discovery of the leader master, and RPCs to it that fail over to a new leader.

- All masters are asked in parallel, and the first that claims to be the leader is used. One that hangs costs nothing.
- Callers that look for the leader at the same time share one search.
- The leader's response has the cluster's CA and a token, by which this client and tablet servers authenticate.
- An RPC is retried until its deadline while masters are in an election, busy or down. An error's `repeated` says that
  an earlier attempt may have been executed. That proves nothing: the attempt may never have reached a master.
- A token that a master rejects is replaced, also during the search for the leader.
Runs on the event loop.
"""
import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, NamedTuple

from google.protobuf.message import Message

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.retry_policy import MASTER_NOT_THE_LEADER, Next, after_call, after_master_error
from kudu_storage.client.cluster.servers import MASTER, Servers
from kudu_storage.client.cluster.shared_task import SharedTask
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.protos import message_class, pb
from kudu_storage.errors import (
    CallTimeout,
    ClusterError,
    ConnectionLost,
    HostUnknown,
    KuduNotAuthorized,
    NegotiationFailed,
    RemoteError,
    RpcError,
)
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.core.codes import code_name
from kudu_storage.rpc.proxy import CallOptions, Proxy

# kudu.master.MasterFeatures
RANGE_PARTITION_BOUNDS, ADD_DROP_RANGE_PARTITIONS, CONNECT_TO_MASTER = 1, 2, 3
RANGE_SPECIFIC_HASH_SCHEMA, IMMUTABLE_COLUMN, AUTO_INCREMENTING_COLUMN = 8, 10, 11
_LEADER: Final = 1          # kudu.consensus.RaftPeerPB.Role
# Timeout for asking one master whether it is the leader.
_ASK_S: Final = 5.0
_POLL_S: Final = 0.2


class Leader(NamedTuple):
    """The leader master, and its response to ConnectToMaster."""

    proxy: Proxy
    address: Address
    response: "pb.ConnectToMasterResponsePB"


class Masters:
    """The masters of one cluster. An owner that knows the current ones sets `current`, which each search calls."""

    def __init__(self, addresses: Sequence[Address], servers: Servers, rpc_timeout_s: float) -> None:
        self.addresses = tuple(addresses)       # as the user gave them
        self.current: Callable[[], Sequence[Address]] | None = None
        self._servers = servers
        self.rpc_timeout_s = rpc_timeout_s
        self._leader: Leader | None = None
        self.search = SharedTask[Leader]()
        self._all_there_are: tuple[Address, ...] = ()       # as a follower listed them
        self._first_members: tuple[Address, ...] = ()       # as the first leader that was found listed them
        self._added: list[Address] = []                     # masters that have joined since then

    @property
    def known_leader(self) -> Leader | None:
        return self._leader

    def forget(self, leader: Leader) -> None:
        """Forget a leader that was deposed or cannot be reached."""
        if self._leader is leader:
            self._leader = None

    # -- who leads -----------------------------------------------------------------------------------------------------
    async def leader(self, deadline: Deadline) -> Leader:
        """Return the leader, searching if necessary. Raises KuduTimedOut, or the reason why masters reject this client.
        """
        what = f"finding the leader master among {', '.join(map(str, self.addresses))}"
        while self._leader is None:
            try:
                async with asyncio.timeout_at(deadline.at):
                    return await self.search.result(self._ask_all)
            except RpcError as error:           # CallTimeout is one: a master was silent, and there is time left
                if after_call(error) is Next.FAIL:
                    raise refusal(error) from error
                await deadline.pause(error, what)
            except TimeoutError as error:
                raise deadline.expired(what) from error
        return self._leader

    async def _ask_all(self) -> Leader:
        asked = {start_task(self._ask(address)): address for address in self._candidates()}
        outstanding = set(asked)
        polls: set[asyncio.Task[Leader | None]] = set()
        troubles: list[RpcError] = []
        try:
            while outstanding:
                done, _ = await asyncio.wait(outstanding | polls, return_when=asyncio.FIRST_COMPLETED)
                outstanding -= done
                for finished in [one for one in (*asked, *polls) if one in done]:
                    try:
                        found = finished.result()
                    except RpcError as error:
                        troubles.append(error)
                        continue
                    if found is not None:
                        self._leader = found
                        return found
                    polls.add(start_task(self._poll(asked[finished])))
        finally:
            for one in (*asked, *polls):
                one.cancel()
            await asyncio.gather(*asked, *polls, return_exceptions=True)
        if troubles and all(isinstance(trouble, HostUnknown) for trouble in troubles) and len(troubles) == len(asked):
            raise statuses.cluster_error(statuses.NETWORK_ERROR, said_by_server(troubles[0]),
                                         advice="check that the masters' host names resolve through DNS or /etc/hosts")
        refusals = [trouble for trouble in troubles if after_call(trouble) is Next.FAIL]
        if len(troubles) == len(asked):
            # Prefer a master's verdict on this client's token to an error from one that cannot verify tokens yet.
            raise next((one for one in refusals if getattr(one, "code", None) is not None), (refusals or troubles)[0])
        if self.current is None and len(self._all_there_are) > len(self._candidates()):
            named, there = (",".join(map(str, addresses)) for addresses in (self.addresses, self._all_there_are))
            raise statuses.cluster_error(
                statuses.CONFIGURATION_ERROR, f"no leader master found. Client configured with {len(self.addresses)} "
                f"master(s) ({named}) but cluster indicates it expects {len(self._all_there_are)} master(s) ({there})",
                advice=f"all of them: {there}")
        raise ConnectionLost("no leader master has been elected yet")

    def _candidates(self) -> tuple[Address, ...]:
        """Return the configured master addresses, and those of masters added since this client was created."""
        return (*self.addresses, *self._added) if self.current is None else tuple(self.current())

    async def _ask(self, address: Address) -> Leader | None:
        """Ask a master for its role, and return it if it is the leader, otherwise None. Raises RpcError."""
        try:
            response = await self._connect_to_master(self._servers.proxy(address, MASTER))
        except RpcError as error:
            if after_call(error) is not Next.AUTHENTICATE:
                raise
            return await self._ask_without_token(address)
        return self._leader_of(address, response)

    async def _poll(self, address: Address) -> Leader | None:
        """Ask a follower until it leads. It may win the election while the search waits for the silent old leader."""
        found = None
        while found is None:
            await asyncio.sleep(_POLL_S)
            with suppress(RpcError):
                found = await self._ask(address)
        return found

    async def _ask_without_token(self, address: Address) -> Leader | None:
        """Like _ask(), on a new connection without a token. Only such a connection gets a new token from the leader."""
        channel = Channel(*address, replace(self._servers.options, show_token=False))
        try:
            response = await self._connect_to_master(Proxy(channel, MASTER))
        finally:
            await channel.close()
        credentials = self._servers.options.credentials
        if credentials is not None and _leads(response) and not response.HasField("authn_token"):
            credentials.forget_token()
        return self._leader_of(address, response)

    async def _connect_to_master(self, master: Proxy) -> pb.ConnectToMasterResponsePB:
        options = CallOptions(min(_ASK_S, self.rpc_timeout_s), required_flags=(CONNECT_TO_MASTER,))
        response: pb.ConnectToMasterResponsePB = (await master.call("ConnectToMaster", None, options)).message
        return response

    def _leader_of(self, address: Address, response: pb.ConnectToMasterResponsePB) -> Leader | None:
        members = tuple(Address(one.host, one.port) for one in response.master_addrs)
        if self._first_members and self.current is None:
            self._added += [member for member in members if member not in (*self._first_members, *self._candidates())]
        if not _leads(response):
            self._all_there_are = members
            return None
        self._first_members = self._first_members or members
        if self._servers.options.credentials is not None:
            self._servers.options.credentials.adopt(response)
        return Leader(self._servers.proxy(address, MASTER), address, response)

    async def renew_token(self, deadline: Deadline) -> None:
        """Try to replace an expired authentication token. Raises ClusterError."""
        what = "getting a new authentication token"
        leader = await self.leader(deadline)
        trouble: object = f"master {leader.address} is no longer the leader"
        try:
            async with asyncio.timeout_at(deadline.at):
                if await self._ask_without_token(leader.address) is not None:
                    return
        except RpcError as error:
            trouble = error
        except TimeoutError as error:
            raise deadline.expired(what) from error
        self.forget(leader)
        if isinstance(trouble, RpcError) and after_call(trouble) is Next.FAIL:
            raise refusal(trouble) from trouble
        await deadline.pause(trouble, what)

    # -- calls ---------------------------------------------------------------------------------------------------------
    async def call(self, method: str, request: Message, deadline: Deadline, flags: Sequence[int] = (), *,
                   before_repeating: Callable[[], Awaitable[None]] | None = None, service: str = MASTER) -> Any:
        """Send an RPC to the leader and return its response. Raises the master's ClusterError, or KuduTimedOut.

        `before_repeating` is awaited before each retry of an attempt whose outcome is unknown. It may raise.
        """
        repeated = False
        while True:
            if repeated and before_repeating is not None:
                await before_repeating()
            leader = await self.leader(deadline)
            options = CallOptions(min(self.rpc_timeout_s, deadline.left_s), required_flags=flags)
            proxy = leader.proxy if service == MASTER else self._servers.proxy(leader.address, service)
            try:
                message = (await proxy.call(method, request, options)).message
            except RpcError as error:
                next_ = after_call(error)
                if next_ is Next.FAIL:
                    raise refusal(error) from error
                if next_ is Next.AUTHENTICATE:
                    await self.renew_token(deadline)
                repeated |= getattr(error, "maybe_sent", False)
                if next_ is not Next.AGAIN:
                    self.forget(leader)
                if isinstance(error, CallTimeout):
                    deadline.note(error, method)
                else:
                    await deadline.pause(error, method)
                continue
            if not message.HasField("error"):
                return message
            status = message.error.status
            next_ = after_master_error(message.error.code, status.code)
            if next_ is Next.FAIL:
                refused = statuses.error_of(status)
                refused.repeated = repeated
                refused.add_note(f"master {leader.address}, {method}")
                raise refused
            repeated |= message.error.code == MASTER_NOT_THE_LEADER     # it may have lost its term while it wrote
            if next_ is Next.OTHER_LEADER:
                self.forget(leader)
            await deadline.pause(statuses.status_text(status.code, status.message), method)

    @staticmethod
    def request(method: str, /, **fields: Any) -> Any:
        """Return a request for a method whose name is known only at run time."""
        return message_class(f"kudu.master.{method}RequestPB")(**fields)


def _leads(response: pb.ConnectToMasterResponsePB) -> bool:
    """Whether the master that sent this response is the leader."""
    return not response.HasField("error") and response.role == _LEADER


def refusal(error: RpcError) -> ClusterError:
    """Convert a final RPC error to the error that Kudu's clients raise."""
    if isinstance(error, NegotiationFailed):
        return KuduNotAuthorized(f"Not authorized: {error.detail}", status="Not authorized",
                                 code=statuses.NOT_AUTHORIZED, advice=error.advice)
    return statuses.cluster_error(statuses.REMOTE_ERROR, said_by_server(error), advice=error.advice)


def said_by_server(error: RpcError) -> str:
    """Return the server's own error message, without the prefix that names the RPC."""
    return error.detail.partition(f"{code_name(error.code)}: ")[2] if isinstance(error, RemoteError) else error.detail
