"""What callers give a replica: nothing is replicated for what cannot be meant."""
import array
import asyncio
import ctypes
import math
from collections.abc import Awaitable, Callable
from fractions import Fraction
from pathlib import Path
from typing import Any

import pytest
from support.replicas.replica_group import Group, Register

from consensus import MemoryNetwork, RaftReplica, Timeout
from consensus.member.timeouts import seconds_of
from consensus.raft import Timing
from consensus.replica.arguments import payload_of, payloads_of
from kudu_storage.errors import InvalidArgument, KuduStorageError, WrongType

pytestmark = pytest.mark.simulated


class Structure(ctypes.Structure):
    _fields_ = [("a", ctypes.c_uint8), ("b", ctypes.c_uint8)]


@pytest.mark.parametrize("payload", [b"ab", bytearray(b"ab"), memoryview(b"xabx")[1:3], array.array("B", b"ab"),
                                     Structure(97, 98), memoryview(b"a_b_")[::2]])
def test_any_buffer_is_a_payload(payload: Any) -> None:
    assert payload_of(payload) == b"ab" and type(payload_of(payload)) is bytes


@pytest.mark.parametrize("payload", [5, 0, True, 1.5, None, "ab", [97, 98], (b"a",), {}, ctypes.c_int(5),
                                     object()])
def test_a_payload_must_be_a_buffer(payload: Any) -> None:
    with pytest.raises(WrongType):
        payload_of(payload)
    with pytest.raises(WrongType):
        payloads_of([b"first", payload])


@pytest.mark.frames
def test_numpy_numbers_are_refused_as_payloads() -> None:
    numpy = pytest.importorskip("numpy")
    for number in (numpy.int64(5), numpy.float64(5), numpy.uint8(5), numpy.bool_(True), numpy.str_("ab")):
        with pytest.raises(WrongType):
            payload_of(number)
    assert payload_of(numpy.array([97, 98], "u1")) == b"ab"


@pytest.mark.parametrize("payloads", [b"abc", b"", bytearray(b"abc"), memoryview(b"abc"), "abc", 5, None])
def test_a_single_payload_is_refused_as_a_list_of_payloads(payloads: Any) -> None:
    with pytest.raises(WrongType):
        payloads_of(payloads)


def test_payloads_may_come_from_any_iterable() -> None:
    assert payloads_of(word for word in (b"a", bytearray(b"b"))) == [b"a", b"b"]
    reused = bytearray()
    assert payloads_of(reused.append(byte) or reused for byte in b"ab") == [b"a", b"ab"]
    given = [b"a"]
    assert payloads_of(given) == [b"a"] and payloads_of(given) is not given


def test_a_timeout_is_a_number_of_seconds() -> None:
    assert [seconds_of(t) for t in (None, 0, 2, 0.5, Fraction(1, 4), math.inf, 10**400)] == [
        None, 0.0, 2.0, 0.5, 0.25, None, None]
    for wrong in ("5", b"5", [], math.nan, True):
        with pytest.raises(InvalidArgument):
            seconds_of(wrong)
    with pytest.raises(Timeout) as caught:
        seconds_of(-0.1)
    assert not caught.value.maybe_applied


def test_nothing_is_replicated_for_a_call_that_is_refused(tmp_path: Path) -> None:
    class Recorder:
        done = set_result = set_exception = lambda *_: None

    async def main() -> None:
        async with Group(tmp_path, "a") as group:
            leader: Any = await group.leader()
            before = leader.status().last
            calls: list[Callable[[], Awaitable[Any]]] = [
                lambda: leader.propose(5), lambda: leader.propose("text"), lambda: leader.propose_many(b"abc"),
                lambda: leader.propose_many([b"a", 5]), lambda: leader.submit(5), lambda: leader.submit_many(["a"]),
                lambda: leader.submit_for(Recorder(), 5), lambda: leader.submit_each_for(Recorder(), [b"a", 5]),
                lambda: leader.submit_each_for(Recorder(), b"abc"), lambda: leader.propose(b"x", timeout="1"),
                lambda: leader.propose(b"x", timeout=-1), lambda: leader.propose(b"x", timeout=math.nan),
                lambda: leader.read_barrier(timeout="1"), lambda: leader.transfer_leadership(5),
                lambda: leader.transfer_leadership(""), lambda: leader.change_config(add={"b": "127.0.0.1"}),
                lambda: leader.change_config(add=["b"]), lambda: leader.change_config(add={5: "127.0.0.1:5"}),
                lambda: leader.change_config(add={"b": "127.0.0.1:5"}, timeout="1"),
                lambda: leader.change_config(remove=5), lambda: leader.change_config(changes=["remove b"]),
                lambda: leader.change_config(remove=["b"], cas="1"), lambda: leader.unsafe_change_config(5),
                lambda: leader.wait_for_leader(timeout="soon")]
            for call in calls:
                with pytest.raises(KuduStorageError):
                    await call()
            assert leader.status().last == before and leader.status().state == "running"
            assert await leader.propose(b"after") == 1
    asyncio.run(main())


def test_a_snapshot_that_is_not_bytes_is_refused(tmp_path: Path) -> None:
    class Wrong(Register):
        def snapshot(self) -> Any:
            return 5

    async def main() -> None:
        async with Group(tmp_path, "a", sm=Wrong()) as group:
            leader = await group.leader()
            with pytest.raises(WrongType, match="snapshot"):
                await leader.snapshot()
            assert leader.status().snapshot_index == 0
    asyncio.run(main())


PEERS = {"a": "127.0.0.1:1", "b": "127.0.0.1:2"}


@pytest.mark.parametrize("wrong", [
    {"sm": Register}, {"sm": None}, {"sm": 5}, {"group": 5}, {"group": "\udc80"}, {"timing": 5}, {"dir": 5},
    {"dir": ""},
    {"timing": Timing(kudu_rules=True)}, {"timing": Timing(rest_us=1)},
    {"timing": Timing(heartbeat_us=0)}, {"timing": Timing(election_timeout_us=1)}, {"me": 5}, {"me": ""}, {"me": "c"},
    {"me": "a\n"}, {"peers": ["a"]}, {"peers": "a"}, {"peers": {}}, {"peers": {"a": 5}}, {"peers": {"a": None}},
    {"peers": {**PEERS, 5: "127.0.0.1:3"}}, {"peers": {**PEERS, "": "127.0.0.1:3"}}, {"peers": {**PEERS, " c": "h:3"}},
    {"peers": {**PEERS, "c" * 256: "127.0.0.1:3"}}, {"peers": {**PEERS, "c": "127.0.0.1"}},
    {"peers": {**PEERS, "c": "127.0.0.1:0"}}, {"peers": {**PEERS, "c": "127.0.0.1:70000"}},
    {"peers": {**PEERS, "c": ""}},
    {"peers": {**PEERS, "c": "0.0.0.0:3"}}, {"peers": {**PEERS, "c": "[::]:3"}}, {"peers": {**PEERS, "c": "::1:3"}},
    {"peers": {**PEERS, "c": "127.0.0.1:2"}}, {"peers": {"a": "h:1", "b": "H:1"}}, {"peers": {**PEERS, "c": " h:3"}},
    {"peers": {"a": "127.0.0.1:1", **{f"m{i}": f"h{i}:1" for i in range(64)}}},
], ids=lambda wrong: repr(wrong)[:60])
def test_invalid_constructor_arguments_are_refused(wrong: dict[str, Any], tmp_path: Path) -> None:
    given: dict[str, Any] = {"dir": tmp_path, "me": "a", "peers": PEERS, "sm": Register(), **wrong}
    with pytest.raises(InvalidArgument):
        RaftReplica(**given)


def test_members_of_one_program_need_no_addresses(tmp_path: Path) -> None:
    async def main() -> None:
        network = MemoryNetwork()
        for peers in ({"a": ""}, {"a": None}, {"a": "here:1", "b": "here:1"}):
            some: Any = peers
            RaftReplica(tmp_path / "x", me="a", peers=some, sm=Register(), transport=network.transport("a"))
        async with Group(tmp_path, "a", peers={"a": ""}) as group:
            leader = await group.leader()
            await leader.change_config(add={"b": ""})
            assert leader.status().config.peer("b") is not None
    asyncio.run(main())
