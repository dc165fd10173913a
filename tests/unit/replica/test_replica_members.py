"""Who belongs to a group and where: what may be asked for, what is believed, and what a change leads to."""
import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from support.replicas.replica_group import Group
from support.replicas.replica_process import free_addresses
from support.waiting import until

from consensus import RequestDenied
from consensus.member.failures import PeerFailures
from consensus.raft import Change, ChangeType, Config, MemberType, Peer
from consensus.replica.address_book import AddressBook, Given, open_book
from consensus.replica.changes import checked_changes, known_name, plan_of, wanted_changes
from consensus.replica.membership import Membership
from consensus.replica.trail import TrailFile
from consensus.transport.names import uuid_of_name
from kudu_storage._native.base import Disk
from kudu_storage.common.protos import message_class
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.files import kinds

pytestmark = pytest.mark.simulated


def config(**addresses: str) -> Config:
    return Config(tuple(Peer(name, address=address) for name, address in addresses.items()))


# -- changes -----------------------------------------------------------------------------------------------------------
NOW = config(a="h:1", b="h:2", c="h:3")


def check(*changes: Change, by_wire: bool = True) -> tuple[Change, ...]:
    return checked_changes(changes, NOW, lambda peer: peer.address, by_wire)


def test_a_new_member_needs_a_unique_address() -> None:
    add = ChangeType.ADD
    for address in ("h:1", "H:1", "", "h", "h:0", "0.0.0.0:4", "[::]:4", "::1"):
        with pytest.raises(InvalidArgument):
            check(Change(add, "d", MemberType.NON_VOTER, address))
    with pytest.raises(InvalidArgument):
        check(Change(add, "d", MemberType.NON_VOTER, "h:4"), Change(add, "e", MemberType.NON_VOTER, "h:4"))
    in_its_place = (Change(ChangeType.REMOVE, "c"), Change(add, "d", MemberType.NON_VOTER, "h:3"))
    assert check(*in_its_place) == in_its_place
    assert check(Change(add, "d", MemberType.NON_VOTER), by_wire=False)


def test_config_changes_are_converted_to_core_types_before_replication() -> None:
    """1 is a voter to one member and none to another, if one compares and the other decodes."""
    given: Any = Change(ChangeType.MODIFY, "b", 0, promote=1)  # type: ignore[arg-type]
    (found,) = check(given)
    assert found.member_type is MemberType.NON_VOTER and found.promote is True
    for wrong in (Change("join", "b"), Change(ChangeType.MODIFY, "b", 7), "b"):  # type: ignore[arg-type]
        with pytest.raises(InvalidArgument):
            check(wrong)  # type: ignore[arg-type]


def test_a_single_name_is_not_treated_as_a_list_of_letters() -> None:
    assert wanted_changes(None, "ab", (), False) == (Change(ChangeType.REMOVE, "ab"),)


def test_the_member_count_is_limited_to_what_can_be_read_back() -> None:
    many = config(**{f"m{i}": f"h:{i + 1}" for i in range(64)})
    with pytest.raises(InvalidArgument, match="the limit is 64"):
        checked_changes((Change(ChangeType.ADD, "d", MemberType.NON_VOTER, "x:1"),), many, lambda p: p.address, True)


def test_a_member_known_by_its_uuid_can_be_addressed_by_name() -> None:
    uuid = uuid_of_name("d")
    assert known_name("d", config(a="", **{uuid: ""})) == uuid and known_name(uuid, config(d="")) == "d"
    assert known_name("e", NOW) == "e"


# -- what a change leads to --------------------------------------------------------------------------------------------
@pytest.mark.parametrize(("names", "silent", "quorum", "may_fail"), [
    ("a", "", 1, ""), ("ab", "", 2, ""), ("abc", "", 2, "abc"), ("abc", "c", 2, ""), ("abcd", "", 3, "abcd"),
    ("abcde", "e", 3, "abcd"), ("abcde", "de", 3, ""), ("abc", "bc", 2, "")])
def test_a_plan_lists_the_members_that_may_fail(names: str, silent: str, quorum: int, may_fail: str) -> None:
    plan = plan_of(config(**dict.fromkeys(names, "")), silent)
    assert (plan.quorum, plan.may_fail, plan.silent) == (quorum, tuple(may_fail), tuple(silent))
    assert plan.can_stall is not bool(may_fail)


def test_a_dry_run_of_a_config_change_changes_nothing(tmp_path: Path) -> None:
    async def main() -> None:
        async with Group(tmp_path) as group:
            leader = await group.leader()
            await group.level()
            before = leader.status()
            gone = next(name for name in "abc" if name != leader.name)
            plan = await leader.change_config(remove=[gone], dry_run=True)
            assert plan.quorum == 2 and plan.can_stall and gone not in plan.voters
            plan = await leader.change_config(add={"d": "127.0.0.1:9"}, dry_run=True)
            assert plan.quorum == 3 and plan.may_fail == plan.voters == ("a", "b", "c", "d")
            with pytest.raises(RequestDenied) as caught:
                await leader.change_config(remove=[leader.name], dry_run=True)
            assert caught.value.reason == "PEER_IS_LEADER"
            assert (leader.status().last, leader.status().config) == (before.last, before.config)
            done = await leader.change_config(remove=[gone])
            assert done.voters == tuple(name for name in "abc" if name != gone)
    asyncio.run(main())


# -- where members are -------------------------------------------------------------------------------------------------
def test_the_newest_address_of_a_member_wins() -> None:
    first = config(a="h:1", c="h:3")
    listed = {"a": "h:1", "c": "h:3"}
    book = AddressBook.of(listed, {}, first)
    c = Peer("c", address="h:3")
    assert book.address(c) == "h:3"
    again = AddressBook.of(listed, book.given, config(a="h:1", c="h:33"))       # added again elsewhere, the old list
    assert again.address(Peer("c", address="h:33")) == "h:33"
    moved = AddressBook.of({**listed, "c": "h:333"}, again.given, config(a="h:1", c="h:33"))    # and then moved
    assert moved.address(Peer("c", address="h:33")) == "h:333"
    assert moved.address(Peer("c", address="h:3333")) == "h:3333"
    assert moved.address(Peer("d", address="h:4")) == "h:4" and moved.address(Peer("d")) == ""


def test_a_member_that_is_added_again_uses_its_new_address() -> None:
    book = AddressBook({"c": Given("h:33", "h:3")})
    assert book.address(Peer("c", address="h:3")) == "h:33"
    assert book.forget_missing(config(a="h:1")) and not book.forget_missing(config(a="h:1"))
    assert book.address(Peer("c", address="h:3")) == "h:3"


def test_a_member_removed_and_added_in_one_commit_uses_its_new_address(tmp_path: Path) -> None:
    """A replica that was away hears of both changes at once, and was told before that the member had moved."""
    async def main() -> None:
        where: dict[str, str] = {}
        members = Membership({}, True, str(tmp_path), "x", Disk(), TrailFile(str(tmp_path / "t"), "a"),
                             PeerFailures("a"), lambda work: work.close())
        members._book = AddressBook({"c": Given("h:33", "h:3")})
        with_c, without = Config((Peer("a"), Peer("c", address="h:3")), 7), Config((Peer("a"),), 8)
        for active in (with_c, without, replace(with_c, opid_index=9)):
            members.activated(active, where.__setitem__)
        assert where == {"c": "h:33"}
        members.committed(replace(with_c, opid_index=9))
        assert where == {"c": "h:3"}
    asyncio.run(main())


def test_a_directory_of_an_earlier_release_detects_outdated_addresses() -> None:
    oldest, newest = config(a="h:1", c="h:3"), config(a="h:1", c="h:33")
    old_list = AddressBook.of({"a": "h:1", "c": "h:3"}, {}, newest, oldest)
    assert old_list.address(newest.peers[1]) == "h:33"
    new_list = AddressBook.of({"a": "h:5", "c": "h:7"}, {}, newest, oldest)
    assert [new_list.address(peer) for peer in newest.peers] == ["h:5", "h:7"]


def test_a_wildcard_address_is_not_a_valid_peer_address() -> None:
    assert AddressBook({}).address(Peer("a", address="0.0.0.0:1")) == ""
    assert AddressBook({"a": Given("h:1", "")}).address(Peer("a", address="0.0.0.0:1")) == "h:1"


def test_a_corrupt_address_list_does_not_keep_a_replica_from_starting(tmp_path: Path) -> None:
    path = kinds.ADDRESSES.path(str(tmp_path), "x")
    for corruption in (b"", b"{", b"[]", b'{"a": 5}', b"\xff"):
        open_book(path, {"a": "h:1"}, config(a="h:1"), None, Disk())
        Path(path).write_bytes(corruption)
        assert open_book(path, {"a": "h:1"}, config(a="h:1"), None, Disk()).given == {"a": Given("h:1", "h:1")}


def test_a_member_added_again_elsewhere_is_found_there_also_after_a_restart(tmp_path: Path) -> None:
    async def main() -> None:
        async with Group(tmp_path, "ab", wire=True) as group:
            leader = await group.leader()
            for address in (free_addresses("c")["c"], free_addresses("c")["c"]):
                added = await group.start("c", peers={**group.peers, "c": address}, join=True)
                await leader.change_config(add={"c": address}, learner=True)
                await until(lambda added=added: added.status().applied_index == leader.status().applied_index > 0)
                await leader.change_config(remove=["c"])
                await group.stop("c")
                (tmp_path / "c").rename(tmp_path / address[-5:])
            await leader.change_config(add={"c": address}, learner=True)
            await group.stop("a")
            await group.stop("b")
            for name in "ab":
                await group.start(name, peers={**group.peers, "c": "127.0.0.1:1"} if name == "a" else group.peers)
            leader = await group.leader()
            where = {name: group.replicas[name]._address_of("c") for name in "ab"}
            assert where == {"a": "127.0.0.1:1", "b": address}         # the operator told a something new
    asyncio.run(main())


def test_an_invalid_address_in_the_log_stops_no_replica(tmp_path: Path) -> None:
    """Whoever wrote it there: an earlier version, or one of Kudu's tools."""
    async def main() -> None:
        async with Group(tmp_path, "ab") as group:
            leader = await group.leader()
            encode = leader._member.port._encode_config

            def corrupted(config: Config) -> bytes:
                record: Any = message_class("kudu.consensus.ChangeConfigRecordPB").FromString(encode(config))
                record.new_config.peers[-1].last_known_addr.host = "no host"
                return bytes(record.SerializeToString())

            leader._member.port._encode_config = corrupted
            await leader.change_config(add={"c": "127.0.0.1:3"}, learner=True)
            await leader.propose(b"x")
            await group.level()
        async with Group(tmp_path, "ab") as group:
            leader = await group.leader()
            assert [p.peer_id for p in leader.status().config.peers] == ["a", "b", "c"]
            await leader.change_config(remove=["c"])
            assert await leader.propose(b"y") == 2
            await group.level()
    asyncio.run(main())


def test_members_added_later_are_known_by_name_after_a_restart_with_the_first_list(tmp_path: Path) -> None:
    async def main() -> None:
        first = {"a": "127.0.0.1:1", "b": "127.0.0.1:2"}
        async with Group(tmp_path, "ab", peers=first) as group:
            await (await group.leader()).change_config(add={"a later one": "127.0.0.1:3"}, learner=True)
            await group.level()
        async with Group(tmp_path, "ab", peers=first) as group:
            leader = await group.leader()
            assert [p.peer_id for p in leader.status().config.peers] == ["a", "b", "a later one"]
            await leader.change_config(remove=["a later one"])
            assert leader.status().config.voters == ("a", "b") == tuple(p.peer_id for p in leader.status().config.peers)
    asyncio.run(main())


def test_a_member_known_by_its_uuid_is_removed_and_added_again_by_its_name(tmp_path: Path) -> None:
    """Earlier versions replicated no names, so a member that was added then has none after a restart."""
    async def main() -> None:
        async with Group(tmp_path, "a", wire=True) as group:
            leader = await group.leader()
            uuid = uuid_of_name("d")
            await leader.change_config(add={uuid: "127.0.0.1:1"}, learner=True)
            await leader.change_config(remove=["d"])
            await leader.change_config(add={"d": "127.0.0.1:2"}, learner=True)
            assert [(p.peer_id, p.address) for p in leader.status().config.peers][1:] == [(uuid, "127.0.0.1:2")]
            assert leader._address_of(uuid) == "127.0.0.1:2"
    asyncio.run(main())


def test_a_transfer_to_an_unreachable_member_fails_with_the_reason(tmp_path: Path) -> None:
    async def main() -> None:
        async with Group(tmp_path, wire=True) as group:
            leader = await group.leader()
            gone = next(name for name in "abc" if name != leader.name)
            await group.stop(gone)
            await leader.propose(b"x")
            with pytest.raises(RequestDenied, match="refused") as caught:
                await leader.transfer_leadership(gone)
            assert caught.value.reason == "NOT_READY"
            assert await (await group.leader()).propose(b"y") == 2
    asyncio.run(main())


def test_a_leadership_transfer_returns_the_new_leader(tmp_path: Path) -> None:
    async def main() -> None:
        async with Group(tmp_path) as group:
            leader = await group.leader()
            await leader.propose(b"x")
            to = next(name for name in "abc" if name != leader.name)
            given = await leader.transfer_leadership(to)
            assert given.leader == to and group.replicas[to].is_leader and given.address == group.peers[to]
            assert 0 < given.unwritable_s < 30
            plan = await group.replicas[to].change_config(remove=[leader.name])     # at once, too
            assert plan.quorum == 2 and leader.name not in plan.voters
            assert (await group.replicas[to].transfer_leadership(to)).unwritable_s == 0
    asyncio.run(main())
