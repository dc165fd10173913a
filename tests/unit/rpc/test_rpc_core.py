"""The native path of a call: it runs no Python, and it stands what callers and handlers do to it."""
import asyncio
import gc
import math
import os
import signal
import socket
import sys
import weakref
from pathlib import Path
from typing import Any

import pytest
from support.rpc.rpc_pair import ECHO, SERVICE, RawPeer, connect_raw, pair, raw_client, service, turns, until
from support.virtual_time import run

import kudu_storage
from kudu_storage._native.base import follow_up, with_follow_ups
from kudu_storage.common.protos import message_class
from kudu_storage.errors import CallTimeout, ConnectionLost, InvalidArgument
from kudu_storage.rpc import (
    LATER,
    ClientConnection,
    ConnectionOptions,
    Method,
    Reply,
    Response,
    Server,
    ServerOptions,
    ServiceRegistry,
)
from kudu_storage.rpc.call_log import CallLog
from kudu_storage.rpc.core.framing import encode_request, encode_response, parse_request, parse_response
from kudu_storage.rpc.link import SocketLink
from kudu_storage.rpc.services import only_for

PACKAGE = str(Path(kudu_storage.__file__).parent) + os.sep
REQUEST_ID = message_class("kudu.rpc.RequestIdPB")(client_id="c" * 32, seq_no=7, first_incomplete_seq_no=1,
                                                   attempt_no=0)
OF_A_WRITE = {"request_id": REQUEST_ID.SerializeToString(), "required_flags": (1,)}
LARGE = bytes(range(251)) * 9000
WITH_SIDECARS = Response((b"a", b"b"), [b"c", [LARGE, b"d"]])


def respond_later(request: Any) -> Any:
    asyncio.get_running_loop().call_soon(request.respond, request.message, request.sidecars)
    return LATER


METHODS = {"Later": respond_later, "Sidecars": lambda _: WITH_SIDECARS,
           "Id": only_for(["tester"], lambda request: request.request_id.SerializeToString())}


async def with_raw_server() -> tuple[ClientConnection, RawPeer]:
    client, far = connect_raw()
    peer = RawPeer(far)
    await peer.serve()
    return client, peer


@pytest.mark.parametrize(("name", "message", "more", "expected"), [
    ("Echo", b"m", {}, [b"m"]),
    ("Echo", LARGE, {}, [LARGE]),
    ("Echo", (b"a", bytearray(b"b"), b"", memoryview(b"cccc").cast("I")) * 700, {}, [b"abcccc" * 700]),
    ("Later", b"m", {"sidecars": [b"s"] * 500}, [b"m", *[b"s"] * 500]),
    ("Sidecars", b"", {}, [b"ab", b"c", LARGE + b"d"]),
    ("Id", b"", OF_A_WRITE, [REQUEST_ID.SerializeToString()]),
    ("Together", b"m", {}, [b"m"]),
    ("Together", b"m", OF_A_WRITE, [b"m"]),
], ids=["small", "large", "parts", "later", "sidecars", "write", "together", "alone"])
def test_a_call_runs_no_python_of_this_package(name: str, message: Any, more: dict[str, Any],
                                               expected: list[bytes]) -> None:
    ran, replies = set(), []

    def note(frame: Any, event: str, _: Any) -> None:
        if event == "call":
            ran.add((frame.f_code.co_filename, frame.f_code.co_name))

    async def main() -> None:
        log, method = CallLog(lambda _: None), Method(SERVICE, name)
        client, served, server = pair(METHODS, flags=(1,), server_options=ServerOptions(call_log=log),
                                      together={"Together": lambda requests: requests.set_result(requests.messages)})
        await client.call(method, message, **more)      # the log's sample; the clock stands still from here on
        gc.disable()                                    # finalizers of other tests' garbage would count
        sys.setprofile(note)
        try:
            for _ in range(3):
                client.start_call(method, message, replies.append, timeout_s=10, **more)
            await until(lambda: len(replies) == 3)
        finally:
            sys.setprofile(None)
            gc.enable()
        assert log.methods[SERVICE, name].durations.count > 1 and not served.running
        await client.close()
        await server.stop()

    run(main())
    assert [[bytes(reply.message), *map(bytes, reply.sidecars)] for reply in replies] == [expected] * 3
    assert ran and not [place for place in ran if place[0].startswith((PACKAGE, "<string>"))]


def test_a_header_that_only_protobuf_reads_gives_the_same_request() -> None:
    async def main() -> None:
        client, _, server = pair(METHODS)
        reply = await client.call(Method(SERVICE, "Id"), b"", request_id=REQUEST_ID.SerializeToString() * 2)
        assert reply.message == REQUEST_ID.SerializeToString()
        await client.close()
        await server.stop()

    run(main())


def test_follow_ups_run_after_the_responses_are_sent() -> None:
    async def main() -> None:
        unsent = []

        def handler(request: Any) -> Any:
            follow_up(asyncio.get_running_loop(), lambda: unsent.append(request.peer.unsent_bytes))
            request.respond(b"m")
            unsent.append(request.peer.unsent_bytes)
            return LATER

        client, _, server = pair({"Echo": handler})
        await client.call(ECHO, b"")
        assert unsent[0] > 0 == unsent[1]
        await client.close()
        await server.stop()

    run(main())


def test_the_response_of_a_follow_up_leaves_after_the_other_follow_ups() -> None:
    async def main() -> None:
        loop, unsent = asyncio.get_running_loop(), []

        def handler(request: Any) -> Any:
            follow_up(loop, lambda: request.respond(b"m"))
            follow_up(loop, lambda: unsent.append(request.peer.unsent_bytes))
            loop.call_soon(lambda: unsent.append(request.peer.unsent_bytes))
            return LATER

        client, _, server = pair({"Echo": handler})
        await client.call(ECHO, b"")
        assert unsent[0] > 0 == unsent[1]
        await client.close()
        await server.stop()

    run(main())


def test_calls_of_one_callback_leave_when_it_ends() -> None:
    async def main() -> None:
        client, peer = await with_raw_server()
        with_follow_ups(asyncio.get_running_loop(), lambda: [client.start_call(ECHO, b"", id) for _ in range(3)])
        peer.receive()
        assert len(peer.frames) == 3
        await client.close()
        peer.close()

    run(main())


@pytest.mark.parametrize("change", ["grown", "emptied", "released"])
def test_a_buffer_that_is_changed_while_it_waits_ends_the_connection_and_sends_no_broken_frame(change: str) -> None:
    async def main() -> None:
        client, peer = await with_raw_server()
        outcomes, array, view = [], bytearray(5000), memoryview(bytes(5000))
        client.start_call(ECHO, b"", outcomes.append)
        client.start_call(ECHO, (array, view), outcomes.append)
        {"grown": lambda: array.extend(LARGE), "emptied": array.clear, "released": view.release}[change]()
        await peer.end()
        assert [type(outcome) for outcome in outcomes] == [ConnectionLost] * 2
        assert (len(peer.frames), peer.reader.pending_bytes, len(asyncio.get_running_loop().reported)) == (1, 0, 1)
        peer.close()

    run(main(), expect_reports=True)


def test_a_buffer_that_is_on_its_way_stays_where_it_is() -> None:
    async def main() -> None:
        client, peer = await with_raw_server()
        array = bytearray(LARGE * 4)
        with memoryview(array) as view:
            client.start_call(ECHO, view, id)
        with pytest.raises(BufferError):
            array.clear()
        assert bytes((await peer.frame()).main) == array
        array.clear()
        await client.close()
        peer.close()

    run(main())


def test_an_unsendable_request_is_refused_immediately_and_harms_no_other_rpc() -> None:
    async def main() -> None:
        client, _, server = pair()
        for message in (None, "text", [b"a", 1], memoryview(LARGE)[::2]):
            with pytest.raises((TypeError, BufferError)):
                client.start_call(ECHO, message, id)
        with pytest.raises(InvalidArgument):
            client.start_call(ECHO, b"", id, timeout_s=math.nan)
        assert not client.in_flight and (await client.call(ECHO, b"m", timeout_s=math.inf)).message == b"m"
        await client.close()
        await server.stop()

    run(main())


@pytest.mark.parametrize("message", [b"one", (b"two", b"parts")])
def test_a_peer_that_is_gone_raises_no_signal(message: Any) -> None:
    async def main() -> None:
        client, peer = await with_raw_server()
        peer.sock.shutdown(socket.SHUT_RDWR)
        peer.close()
        with pytest.raises(ConnectionLost):
            await client.call(ECHO, message)

    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPIPE])
    try:
        run(main())
        assert signal.SIGPIPE not in signal.sigpending()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def test_a_descriptor_that_the_socket_has_given_up_is_not_written_to() -> None:
    async def main() -> None:
        near, far = socket.socketpair()
        client, peer = ClientConnection(ConnectionOptions(idle_s=0)), RawPeer(far)
        link = SocketLink(asyncio.get_running_loop(), near, client)
        client.attach(link)
        await peer.serve()
        with socket.socket(fileno=near.detach()) as other:
            client.start_call(ECHO, b"m", id)
            peer.receive()
            assert not peer.frames
            near.__init__(fileno=other.detach())    # the loop needs it back to forget it
        await client.closed()
        peer.close()

    run(main())


def test_a_call_may_be_cancelled_by_one_that_expires_with_it() -> None:
    async def main() -> None:
        client, peer = await with_raw_server()
        outcomes: list[Any] = []
        client.start_call(ECHO, b"", lambda _: second.cancel(), timeout_s=1)
        second = client.start_call(ECHO, b"", outcomes.append, timeout_s=1)
        with pytest.raises(CallTimeout):
            await client.call(ECHO, b"", timeout_s=1)
        assert not outcomes
        await client.close()
        peer.close()

    run(main())


def test_a_call_whose_error_cannot_be_read_is_lost_with_its_connection() -> None:
    async def main() -> None:
        client, peer = await with_raw_server()
        outcomes: list[Any] = []
        client.start_call(ECHO, b"", outcomes.append)
        await peer.send(b"".join(encode_response(parse_request(await peer.frame()).call_id, b"\x0a", is_error=True)))
        await peer.end()
        assert [type(outcome) for outcome in outcomes] == [ConnectionLost]
        peer.close()

    run(main())


def test_rpcs_are_freed_on_response_and_connections_on_close() -> None:
    async def main() -> list[Any]:
        client, served, server = pair(server_options=ServerOptions(call_log=CallLog(id)))
        message, done = memoryview(LARGE), asyncio.Queue[Reply]()
        client.start_call(ECHO, message, done.put_nowait, timeout_s=5)
        await done.get()
        held = [weakref.ref(message), weakref.ref(done)]
        del message, done
        assert [each() for each in held] == [None, None]
        await client.close()
        await server.stop()
        await turns()
        return [weakref.ref(client), weakref.ref(served)]

    ended = run(main())
    gc.collect()
    assert [each() for each in ended] == [None, None]


def test_a_burst_is_taken_in_one_callback_wherever_the_readers_memory_ends() -> None:
    async def main() -> None:
        taken, taken_at_the_end = [], []

        def handler(request: Any) -> bytes:
            if not taken:
                follow_up(asyncio.get_running_loop(), lambda: taken_at_the_end.append(len(taken)))
            taken.append(request.call_id)
            return b""

        client, _, server = pair({"Count": handler})
        await client.call(ECHO, b"")
        for _ in range(8):
            taken.clear()
            await asyncio.gather(*(client.call(Method(SERVICE, "Count"), bytes(1000)) for _ in range(60)))
        assert taken_at_the_end == [60] * 8
        await client.close()
        await server.stop()

    run(main())


@pytest.mark.parametrize("fills_the_room", [True, False], ids=["the room is filled", "a frame is begun"])
@pytest.mark.parametrize("name", ["Echo", "FollowUp"])
def test_a_peer_that_half_closes_after_a_request_gets_its_response(name: str, fills_the_room: bool) -> None:
    def respond_in_a_follow_up(request: Any) -> Any:
        follow_up(asyncio.get_running_loop(), lambda: request.respond(request.message))
        return LATER

    def request_of(size: int) -> bytes:
        return b"".join(encode_request(1, Method(SERVICE, name), bytes(size)))

    async def main() -> None:
        server = Server(ServiceRegistry([service({"FollowUp": respond_in_a_follow_up})]), ServerOptions(idle_s=0))
        peer, served = await raw_client(server)
        await turns()
        room = len(served.room())
        size = 2 * room - len(request_of(room)) if fills_the_room else 10
        await peer.send(request_of(size) + (b"" if fills_the_room else b"\0"))
        peer.sock.shutdown(socket.SHUT_WR)
        await peer.end()
        assert [len(parse_response(frame).message) for frame in peer.frames] == [size]
        peer.close()
        await server.stop()

    run(main())
