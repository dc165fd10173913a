"""A node's view of its group over RPC: the status, the waits, and changes of the membership.

- Each change is one change of the masters' Raft configuration. The leader master does the rest (replication.py), so a
  caller that fails in the middle leaves nothing half done.
- A node is removed only if the others can go on without it.
Runs on the caller's event loop, in any process that can read the node's directory.
"""
import asyncio
import contextlib
import logging
import math
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from typing import Any, Final, Self

from consensus.raft.configuration import VOTERS_MAX
from consensus.transport.addresses import split_address
from kudu_servers.master.group import host_port
from kudu_servers.node.descriptions import describe_all
from kudu_servers.node.directory import command, is_served, read_record
from kudu_servers.node.settings import DEFAULT_NAME, Settings, check_name, checked_address, master_address, node_address
from kudu_servers.node.status import NodeStatus, Quorum, Survey
from kudu_storage.client.admin.single_server import CATALOG, CONSENSUS, SingleServer
from kudu_storage.client.cluster.access import connection_options
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.servers import MASTER, Servers
from kudu_storage.common.backoff import doubled_s
from kudu_storage.common.majority import is_majority
from kudu_storage.errors import ClusterError, InvalidArgument, Timeout
from kudu_storage.rpc.proxy import typed_method

_ASK_S_MIN, _ASK_S_MAX = 0.2, 2.0
_CALL_S: Final = 10.0
_PAUSE_S_MIN, _PAUSE_S_MAX = 0.01, 0.2
_WARNING_INTERVAL_S: Final = 30.0
_log = logging.getLogger(__name__)


class Group:
    """The connections of one call. `async with` closes them. `check` may raise, to end a wait."""

    def __init__(self, directory: str, settings: Settings, check: Callable[[], None] = lambda: None) -> None:
        self._directory, self._settings, self._check = directory, settings, check
        self._servers = Servers(connection_options(tls=settings.tls))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._servers.close()

    async def survey(self, timeout_s: float = _ASK_S_MAX, *also: str) -> Survey:
        """Ask the stored members and those that they name. If they have no leader, also ask `peers`."""
        directory, settings = self._directory, self._settings
        record = read_record(directory)
        own = record.address if record else settings.address or ""
        names = {address: name for name, address in settings.peers.items()}
        names |= {address: name for address, name in (record.members.items() if record else ()) if name}
        names[own] = record.name if record else settings.me or DEFAULT_NAME
        found = await describe_all(self._servers, filter(None, [own, *(record.members if record else ()), *also]),
                                   timeout_s)
        if not is_served(directory):        # Whatever responds at its address is another node.
            found[own] = f"no process serves its directory, as {command('run', directory)} would"
        elif isinstance(found.get(own, ""), str):
            found[own] = (record and record.trouble) or found.get(own, "it is starting")
        while True:
            survey = Survey(directory, own, names, found)
            # It may have moved, and be a copy whose original is at its former address.
            members = () if survey.is_alone else survey.members
            more = {*members, *(settings.peers.values() if survey.leader is None else ())} - found.keys()
            if not more:
                return survey
            found |= await describe_all(self._servers, more, timeout_s)

    async def status(self) -> NodeStatus:
        survey = await self.survey()
        callers = survey.nodes[survey.address].callers if survey.address in survey.nodes else []
        if others := {*self._settings.peers.values(), *callers} - survey.found.keys():       # These are no members.
            survey = replace(survey, found={**survey.found, **await describe_all(self._servers, others, _ASK_S_MIN)})
        return survey.status()

    async def surveys(self, what: str, timeout_s: float | None, *also: str) -> AsyncIterator[Survey]:
        """Yield one survey after the other. Raises Timeout, with the group's problems, once the time is over."""
        now = asyncio.get_running_loop().time
        ends_at, warn_at = now() + (math.inf if timeout_s is None else timeout_s), now() + _WARNING_INTERVAL_S
        pause_s = _PAUSE_S_MIN
        while True:
            self._check()
            yield (survey := await self.survey(min(max(ends_at - now(), _ASK_S_MIN), _ASK_S_MAX), *also))
            if now() >= ends_at:
                raise Timeout(f"{what} took longer than {timeout_s:g} s. {' '.join(survey.status().problems)}".strip())
            if now() >= warn_at:
                warn_at = now() + _WARNING_INTERVAL_S
                _log.warning("still %s. %s", what, " ".join(survey.status().problems))
            await asyncio.sleep(min(pause_s := doubled_s(pause_s, _PAUSE_S_MAX), ends_at - now()))

    async def call(self, address: str, service: str, method: str, **fields: Any) -> Any:
        """Send one RPC to the server at this address. Raises ClusterError."""
        server = SingleServer(self._servers, Address(*split_address(address)), _CALL_S)
        return await server.call(service, method, typed_method(service, method).request_type(**fields))

    async def until_ready(self, timeout_s: float | None) -> None:
        """Wait until this node is a voter of all tablets, and has applied what they had committed at the call."""
        marks: dict[str, int] = {}
        async for survey in self.surveys("waiting until this node is ready", timeout_s):
            if survey.is_ready(survey.address):
                quorums = {tablet_id: survey.quorums[tablet_id] for tablet_id in survey.tablets}
                marks = {tablet_id: quorum.newest.commit_index for tablet_id, quorum in quorums.items()
                         if quorum.newest} | marks
                if all(own.applied_index >= marks[tablet_id] for tablet_id, quorum in quorums.items()
                       if (own := quorum.replicas.get(survey.address))):
                    return

    async def add(self, name: str, address: str, timeout_s: float | None) -> None:
        check_name(name)
        address = checked_address(address)
        async for survey in self.surveys(f"adding node {name}", timeout_s, address):
            if survey.leader is None:
                continue
            _check_addition(survey, name, address)
            if survey.is_ready(address):
                return
            if address not in survey.members and address in survey.nodes:
                with contextlib.suppress(ClusterError):     # The next survey shows whether it has to be repeated.
                    await self.call(master_address(survey.leader), MASTER, "AddMaster",
                                    rpc_addr=host_port(master_address(address)))

    async def remove(self, name: str, timeout_s: float | None) -> None:
        address = None
        async for survey in self.surveys(f"removing node {name}", timeout_s):
            is_known = address is not None or name in {*survey.members, *map(survey.name, survey.members)}
            # An interrupted removal may not have finished, and "no such node" would pass for its end.
            if survey.leader is None or not (is_known or _is_settled(survey)):
                continue
            address = address or _member_called(survey, name)
            if address in survey.members:
                if _can_do_without(survey, address):
                    await self._remove_master(survey, survey.leader, address)
            elif _is_settled(survey):
                return

    async def _remove_master(self, survey: Survey, leader: str, address: str) -> None:
        with contextlib.suppress(ClusterError):
            if address == leader:
                await self.call(master_address(leader), CONSENSUS, "LeaderStepDown", tablet_id=CATALOG.encode(),
                                dest_uuid=survey.nodes[leader].replicas[CATALOG].uuid.encode(), mode="GRACEFUL")
            else:
                await self.call(master_address(leader), MASTER, "RemoveMaster",
                                rpc_addr=host_port(master_address(address)))


def _check_addition(survey: Survey, name: str, address: str) -> None:
    if address not in survey.members and len(survey.members) >= VOTERS_MAX:
        raise InvalidArgument(f"a group has at most {VOTERS_MAX} nodes")
    if address in survey.nodes and survey.nodes[address].address != address:
        raise InvalidArgument(f"the node at {address} has the address {survey.nodes[address].address} in its peers",
                              advice="the same spelling")
    for other in survey.members:
        if other != address and survey.name(other) == name:
            raise InvalidArgument(f"the group has a node {name} at {other}",
                                  advice=f"another name, or first {command('remove', survey.directory, name)}")
    if address in survey.nodes and survey.name(address) != name:
        raise InvalidArgument(f"the node at {address} is called {survey.name(address)}, not {name}")
    if address not in survey.members and address in survey.absent:
        raise InvalidArgument(f"node {name} cannot be added at {address}: {survey.absent[address]}",
                              advice="first start it on an empty directory, with this group's nodes among its peers")


def _is_settled(survey: Survey) -> bool:
    """Whether each tablet is seen to need no former node. That waits for the address of a node that has moved."""
    quorums, remaining = map(survey.quorums.__getitem__, survey.tablets), {"", *survey.members, *survey.outsiders}
    return all(quorum.newest and {*quorum.newest.peers.values()} <= remaining for quorum in quorums)


def _member_called(survey: Survey, name: str) -> str:
    for address in survey.members:
        if name in (survey.name(address), address):
            if len(survey.members) == 1:
                raise InvalidArgument(f"node {name} is the group's only node")
            return address
    raise InvalidArgument(f"the group has no node {name!r:.80}",
                          advice=f"one of {', '.join(map(survey.name, survey.members))}")


def _can_do_without(survey: Survey, address: str) -> bool:
    """Return whether the others can go on without it. Raises InvalidArgument if too many of them are down."""
    def remaining(quorum: Quorum) -> dict[str, str]:
        peers, voters = (quorum.newest.peers, quorum.newest.voters) if quorum.newest else ({}, [])
        return {uuid: peers[uuid] for uuid in voters if peers[uuid] not in (address, master_address(address))}

    voters = list(map(node_address, remaining(survey.quorums[CATALOG]).values()))
    down = [survey.name(at) for at in voters if at not in survey.nodes]
    if down and not is_majority(len(voters) - len(down), len(voters)):
        raise InvalidArgument(f"without node {survey.name(address)}, the group would have no majority",
                              advice=f"first start or remove {', '.join(down)}")
    return all(is_majority(len(quorum.alive & remaining(quorum).keys()), len(remaining(quorum)))
               for quorum in survey.quorums.values() if quorum.newest)
