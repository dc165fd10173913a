"""Bytes from anyone, where the two sides of a copy expect each other: refused, and nothing is left that counts."""
import asyncio
import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given, settings
from hypothesis import strategies as st
from support.effort import tries
from support.files.copies import QUICK, filled, new_target, serving

from kudu_servers.tablet_copy import CopyOptions, copy_tablet
from kudu_servers.tablet_copy.wire import SERVICE, Chunk, check_piece, decode_piece, encode_piece
from kudu_storage import Tablet
from kudu_storage.common.protos import message_class
from kudu_storage.common.tablet_files import block
from kudu_storage.errors import CopyRefused, KuduStorageError, RemoteError, RequestRefused
from kudu_storage.fs.file_system import check_file_system
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.rpc import Method, connect
from kudu_storage.rpc.services import Request

REQUESTOR = b"a" * 32
ONCE = CopyOptions(piece_bytes=4096, sessions_max=1, patience=QUICK.patience)


@pytest.fixture(scope="module")
def tablet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tablet]:
    with filled(tmp_path_factory.mktemp("copy") / "a", rounds=1) as tablet:
        yield tablet


def mutated(data: bytes, rng: random.Random) -> bytes:
    """Some bytes other than they were, or gone, or more of them."""
    changed = bytearray(data)
    for _ in range(rng.randrange(1, 4)):
        at = rng.randrange(len(changed) + 1)
        kind = rng.randrange(4)
        if kind == 0:
            changed[at:at + 1] = rng.randbytes(1)
        elif kind == 1:
            del changed[at:at + rng.randrange(1, 9)]
        elif kind == 2:
            changed[at:at] = rng.randbytes(rng.randrange(1, 9))
        else:
            changed[at:at + 8] = b"\xff" * 8
    return bytes(changed)


# -- the source --------------------------------------------------------------------------------------------------------
def data_id(**fields: Any) -> Any:
    return message_class("kudu.tserver.DataIdPB")(**fields)


def test_a_source_refuses_what_it_cannot_give_with_kudus_codes(tablet: Tablet) -> None:
    held = tablet.hold_files("a test")
    first, number = held.sequences[0], held.superblock.rowsets[0].columns[0].block.id
    length = held.open(block(number)).length
    held.release()
    block_id = {"id": number}
    cases: list[tuple[int, Any, dict[str, Any]]] = [
        (6, data_id(type=1), {}), (6, data_id(type=0, block_id=block_id), {}),
        (6, data_id(type=1, block_id=block_id, wal_segment_seqno=first), {}),
        (6, data_id(type=2, block_id=block_id), {}), (6, data_id(type=3, block_id=block_id), {}),
        (4, data_id(type=1, block_id={"id": 0}), {}),
        (4, data_id(type=1, block_id={"id": 2**64 - 1}), {}), (5, data_id(type=2, wal_segment_seqno=2**64 - 1), {}),
        (6, data_id(type=1, block_id=block_id), {"offset": length}),
        (6, data_id(type=1, block_id=block_id), {"offset": 2**64 - 1, "max_length": 2**63 - 1}),
    ]

    async def run() -> None:
        async with serving(tablet) as source:
            host, _, port = source.address.partition(":")
            connection = await connect(host, int(port))

            async def call(name: str, message: Any) -> Any:
                return (await connection.call(Method(SERVICE, name), message.SerializeToString(), timeout_s=20)).message

            begun = message_class("kudu.tserver.BeginTabletCopySessionResponsePB").FromString(await call(
                "BeginTabletCopySession", message_class("kudu.tserver.BeginTabletCopySessionRequestPB")(
                    requestor_uuid=REQUESTOR, tablet_id=tablet.tablet_id.encode())))
            fetch = message_class("kudu.tserver.FetchDataRequestPB")
            for code, wanted, more in cases:
                with pytest.raises(RemoteError) as caught:
                    await call("FetchData", fetch(session_id=begun.session_id, data_id=wanted, **more))
                error = message_class("kudu.tserver.TabletCopyErrorPB").FromString(caught.value.extensions[102])
                assert error.code == code, wanted
            chunk = message_class("kudu.tserver.FetchDataResponsePB").FromString(await call("FetchData", fetch(
                session_id=begun.session_id, data_id=data_id(type=1, block_id=block_id), max_length=-5))).chunk
            assert chunk.total_data_length == length == len(chunk.data)
            await connection.close()
    asyncio.run(run())


def test_a_source_goes_on_after_calls_of_any_bytes(tablet: Tablet) -> None:
    rng = random.Random(1)

    async def run() -> None:
        async with serving(tablet) as source:
            seen: list[tuple[str, bytes]] = []

            def note(method: str, request: Request) -> bool:
                seen.append((method, bytes(request.message)))
                return False

            source.spoil = note
            with_tablet = new_target(directory / "b")
            await copy_tablet(tablet.tablet_id, source.address, with_tablet, options=QUICK)
            host, _, port = source.address.partition(":")
            connection = await connect(host, int(port))
            for _ in range(400):
                method, message = rng.choice(seen)
                try:
                    await connection.call(Method(SERVICE, method), mutated(message, rng), timeout_s=20)
                except RemoteError as error:
                    assert isinstance(error, RequestRefused) or 102 in error.extensions or error.retry
            await copy_tablet(tablet.tablet_id, source.address, new_target(directory / "c"), options=QUICK)
            await connection.close()

    import tempfile
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        asyncio.run(run())


def test_a_source_reads_nothing_for_a_peer_that_takes_nothing(tablet: Tablet) -> None:
    async def run() -> None:
        async with serving(tablet) as source:
            def owe(method: str, request: Request) -> bool:
                request.peer = OwingPeer(request.peer)
                return False

            source.spoil = owe
            host, _, port = source.address.partition(":")
            connection = await connect(host, int(port))
            begin = message_class("kudu.tserver.BeginTabletCopySessionRequestPB")(
                requestor_uuid=REQUESTOR, tablet_id=tablet.tablet_id.encode())
            await connection.call(Method(SERVICE, "BeginTabletCopySession"), begin.SerializeToString(), timeout_s=20)
            fetch = message_class("kudu.tserver.FetchDataRequestPB")(
                session_id=REQUESTOR + b"-" + tablet.tablet_id.encode(), data_id=data_id(type=3))
            with pytest.raises(RemoteError, match="has not yet read the chunks") as caught:
                await connection.call(Method(SERVICE, "FetchData"), fetch.SerializeToString(), timeout_s=20)
            assert caught.value.retry
            await connection.close()
    asyncio.run(run())


class OwingPeer:
    """A connection whose other end has taken nothing for long."""

    unsent_bytes = 1 << 30

    def __init__(self, peer: Any) -> None:
        self._peer = peer

    def __getattr__(self, name: str) -> Any:
        return getattr(self._peer, name)


# -- the client --------------------------------------------------------------------------------------------------------
Change = Callable[[Any], None]


def lies_of_pieces() -> Iterator[tuple[str, Change]]:
    """What a source may say of a piece that is not so."""
    def set_to(name: str, make: Callable[[Any], Any]) -> Change:
        return lambda chunk: setattr(chunk, name, make(chunk))

    yield "another offset", set_to("offset", lambda chunk: chunk.offset + 1)
    yield "no bytes", set_to("data", lambda _: b"")
    yield "more bytes than asked for", set_to("data", lambda _: bytes(5000))
    yield "more bytes than there are", set_to("total_data_length", lambda chunk: len(chunk.data) - 1)
    yield "another checksum", set_to("crc32", lambda chunk: chunk.crc32 ^ 1)
    yield "a file without end", set_to("total_data_length", lambda _: 2**62)
    yield "less than no bytes", set_to("total_data_length", lambda _: -1)


def lies_of_sessions() -> Iterator[tuple[str, Change]]:
    """What a source may say of a tablet that no copy can be made of."""
    def twice(begun: Any) -> None:
        rowset = begun.superblock.rowsets[0]
        rowset.columns[1].block.id = rowset.columns[0].block.id

    yield "another tablet", lambda begun: setattr(begun.superblock, "tablet_id", b"e" * 32)
    yield "a tablet that is copied itself", lambda begun: setattr(begun.superblock, "tablet_data_state", 0)
    yield "a block twice", twice
    yield "no log", lambda begun: begun.ClearField("wal_segment_seqnos")
    yield "a log with a gap", lambda begun: begun.wal_segment_seqnos.append(77)
    yield "a log that begins with 0", lambda begun: begun.wal_segment_seqnos.insert(0, 0)
    yield "no superblock", lambda begun: begun.ClearField("superblock")
    yield "no key", lambda begun: begun.superblock.schema.ClearField("columns")


def of(method: str, change: Callable[[bytes], bytes]) -> Callable[[str, bytes], bytes]:
    """Changes this method's responses only."""
    return lambda name, data: change(data) if name == method else data


def with_message(kind: str, change: Change) -> Callable[[bytes], bytes]:
    def changed(data: bytes) -> bytes:
        message: Any = message_class(kind)()
        message.ParseFromString(data)
        change(message)
        result: bytes = message.SerializePartialToString()
        return result
    return changed


LIES = [(name, "FetchData", with_message("kudu.tserver.FetchDataResponsePB",
                                         lambda message, change=change: change(message.chunk)))     # type: ignore[misc]
        for name, change in lies_of_pieces()]
LIES += [(name, "BeginTabletCopySession", with_message("kudu.tserver.BeginTabletCopySessionResponsePB", change))
         for name, change in lies_of_sessions()]


@pytest.mark.parametrize(("method", "change"), [lie[1:] for lie in LIES], ids=[lie[0] for lie in LIES])
def test_a_copy_from_a_lying_source_fails_and_leaves_no_ready_replica(method: str, change: Callable[[bytes], bytes],
                                                                      tablet: Tablet, tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")

    async def run() -> None:
        async with serving(tablet) as source:
            source.change = of(method, change)
            with pytest.raises(KuduStorageError):
                await copy_tablet(tablet.tablet_id, source.address, roots, options=ONCE)
    asyncio.run(run())
    superblock = roots.metadata_root / "tablet-meta" / tablet.tablet_id
    assert not superblock.exists() or not read_superblock(superblock).is_ready


@pytest.mark.slow
def test_arbitrary_responses_end_in_an_error_or_a_complete_copy(tablet: Tablet, tmp_path: Path) -> None:
    """Nothing protects what a session's beginning says; what it leads to must be consistent in itself."""
    rng = random.Random(3)

    async def run() -> int:
        failed = 0
        async with serving(tablet) as source:
            for number in range(60):
                roots = new_target(tmp_path / str(number))
                source.change = of(rng.choice(["BeginTabletCopySession", "FetchData"]), lambda data: mutated(data, rng))
                try:
                    await copy_tablet(tablet.tablet_id, source.address, roots, options=ONCE)
                except KuduStorageError:
                    failed += 1
                else:
                    assert not check_file_system(roots).missing
                await source.forget_sessions()      # those whose id came to the client as another one
        return failed
    assert asyncio.run(run()) > 20


@given(data=st.binary(min_size=1, max_size=300), offset=st.integers(0, 2**62), more=st.integers(0, 2**62))
@settings(max_examples=tries(300), deadline=None)
def test_a_piece_is_what_protobuf_reads_in_it(data: bytes, offset: int, more: int) -> None:
    total = offset + len(data) + more
    message: Any = message_class("kudu.tserver.FetchDataResponsePB")()
    message.ParseFromString(b"".join(encode_piece(data, offset, total)))
    if total < 2**63:
        assert check_piece(message.chunk, block(1), offset, len(data), None) == (data, total)
    message.chunk.crc32 ^= 1
    with pytest.raises(CopyRefused):
        check_piece(message.chunk, block(1), offset, len(data), None)


@pytest.mark.slow
def test_chunks_are_decoded_without_a_copy_and_corrupt_ones_as_by_protobuf() -> None:
    response: Any = message_class("kudu.tserver.FetchDataResponsePB")

    def fields(decode: Callable[[memoryview], Any], data: bytes) -> list[Any] | None:
        try:
            chunk = decode(memoryview(data))
        except DecodeError:
            return None
        return [getattr(chunk, name) for name in Chunk._fields]

    rng = random.Random(5)
    for _ in range(3000):
        offset, total = (rng.getrandbits(rng.randrange(1, 57)) for _ in range(2))
        whole = b"".join(encode_piece(rng.randbytes(rng.choice((0, 1, 5, 130))), offset, total))
        assert decode_piece(memoryview(whole)).data.obj is whole
        at = rng.randrange(len(whole) + 1)
        for data in (whole, whole[:at], whole + whole,
                     whole[:at] + rng.randbytes(rng.randrange(3)) + whole[at + rng.randrange(3):]):
            assert fields(decode_piece, data) == fields(lambda view: response.FromString(view).chunk, data)
