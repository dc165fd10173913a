"""A tablet without a running replica, as its peers see it over a real connection."""
import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from support.rpc.consensus_wire import TABLET
from support.rpc.transport_nodes import DEADLINE_S, FakeAdmin, Node, group

from consensus.member.metadata import MetadataFile
from consensus.raft import UpdateRequest, VoteDenial, VoteRequest, voters
from consensus.raft.inputs import SendFailed, SendFailure
from consensus.transport import Endpoint, TransportOptions
from consensus.transport.codes import AppStatus, CopyDenial, TabletError, TabletRefusal
from consensus.transport.ports import CopyRequest
from kudu_servers.tablet_manager.tombstone import Tombstone
from kudu_servers.tablet_replica.coalesced_heartbeats import Heartbeats
from kudu_servers.tablet_replica.transport import TabletTransport
from kudu_storage._native.base import HybridClock
from kudu_storage.common.opid import OpId
from kudu_storage.fs import Disk

LAST = OpId(1, 4)


@asynccontextmanager
async def beside_tombstone(directory: Path, last: OpId | None, copier: FakeAdmin | None = None, *, copying: bool = False
                           ) -> AsyncIterator[tuple[Node, Node, asyncio.Queue[str]]]:
    """Two peers of the tombstone `t`, and why calls of the first one failed."""
    endpoint, path = Endpoint("t", "127.0.0.1:0"), str(directory / "meta" / TABLET)
    MetadataFile.open(path, voters("a", "b", "t"), endpoint.names, Disk())
    tombstone = Tombstone(endpoint, TABLET, path, last, HybridClock(), None, copier, copying=copying)
    await endpoint.start()
    await tombstone.start()
    failures: asyncio.Queue[str] = asyncio.Queue()
    async with asyncio.timeout(DEADLINE_S), group("a", "b", options=TransportOptions(vote_timeout_s=20)) as (a, b):
        a.transport.on_failure = lambda _, why: failures.put_nowait(why)
        for node in (a, b):
            node.transport.set_address("t", endpoint.address)
        yield a, b, failures
    await tombstone.close()
    await endpoint.stop()


async def denial(node: Node, term: int, last: OpId) -> VoteDenial | None:
    node.transport.send("t", VoteRequest(node.name, term, last))
    response = (await node.next())[1]
    assert response.granted == (response.denial is None)
    return response.denial


def test_a_tombstone_votes_once_per_term_by_its_last_opid_and_persists_it(tmp_path: Path) -> None:
    async def run() -> None:
        async with beside_tombstone(tmp_path, LAST) as (a, b, _):
            assert await denial(a, 2, OpId(1, 3)) is VoteDenial.LAST_OPID_TOO_OLD
            first = await asyncio.gather(denial(a, 3, LAST), denial(b, 3, LAST))
            assert set(first) == {None, VoteDenial.ALREADY_VOTED}
        async with beside_tombstone(tmp_path, LAST) as (a, b, _):
            assert (await asyncio.gather(denial(b, 3, LAST), denial(a, 3, LAST)))[::-1] == first
            assert await denial(a, 2, LAST) is VoteDenial.INVALID_TERM

    asyncio.run(run())


def test_a_tombstone_gives_no_vote_that_it_cannot_evaluate_or_persist(tmp_path: Path) -> None:
    async def run() -> None:
        async with beside_tombstone(tmp_path, None) as (a, _, failures):
            a.transport.send("t", VoteRequest("a", 2, LAST))
            assert "last-logged opid is not known" in await failures.get()
        async with beside_tombstone(tmp_path, LAST) as (a, _, failures):
            shutil.rmtree(tmp_path / "meta")
            for why in ("could not be written", "must be running"):
                a.transport.send("t", VoteRequest("a", 2, LAST))
                assert why in await failures.get()

    asyncio.run(run())


@pytest.mark.parametrize(("copying", "failure"), [(False, SendFailure.NO_SUCH_TABLET), (True, SendFailure.REFUSED)])
def test_a_leader_learns_whether_to_ask_for_a_copy(tmp_path: Path, copying: bool, failure: SendFailure) -> None:
    async def run() -> None:
        async with beside_tombstone(tmp_path, LAST, copying=copying) as (a, _, _):
            a.transport.send("t", UpdateRequest("a", 2, LAST, 4, seq=1))
            assert (await a.next())[1] == SendFailed("t", 1, failure)

    asyncio.run(run())


def test_a_leader_asks_for_one_copy_at_a_time_from_its_address_in_the_configuration(tmp_path: Path) -> None:
    async def run() -> None:
        copier = FakeAdmin()
        copier.copy_denial = CopyDenial.NEWER_TERM
        async with beside_tombstone(tmp_path, LAST, copier) as (a, _, failures):
            await a.transport.stop()
            on_failure = a.transport.on_failure
            a.transport = TabletTransport(a.endpoint, TABLET, Heartbeats(a.endpoint.service, a.endpoint.peers))
            a.transport.on_failure = on_failure
            await a.start()
            a.transport.set_address("a", "db-1:7050")
            a.transport.ask_to_copy("t", 2)
            a.transport.ask_to_copy("t", 2)
            assert "later term" in await failures.get()
            assert copier.asked == [("copy", CopyRequest(TABLET, a.endpoint.uuid, "db-1:7050", 2))]

    asyncio.run(run())


def test_a_server_reports_why_it_has_no_replica() -> None:
    async def run() -> None:
        async with group("a", "b") as (a, b):
            service = b.endpoint.service
            service.remove(service.routes[TABLET])
            service.why_absent = lambda _: TabletRefusal(TabletError.TABLET_FAILED, AppStatus.ILLEGAL_STATE, "its disk")
            a.transport.send("b", UpdateRequest("a", 2, LAST, 4, seq=1))
            assert (await a.next())[1] == SendFailed("b", 1, SendFailure.TABLET_FAILED)

    asyncio.run(run())
