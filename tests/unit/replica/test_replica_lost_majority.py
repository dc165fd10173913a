"""A group continues after the loss of its majority or of all members, in a term that it has not used."""
import asyncio
import random
import shlex
import shutil

import pytest
from support.commands import run_ours, succeeds
from support.replicas.disk_machines import OnSqlite
from support.replicas.operated_group import InMemory, Operated, healthy
from support.waiting import in_loop, until

import consensus
from consensus.replica import survivor as raft_survivor
from consensus.replica.capture import Capture
from consensus.replica.fencing import term_after_loss
from consensus.transport.krpc import KrpcTransport
from kudu_storage.errors import CorruptionError, DiskError, InvalidArgument, Timeout

pytestmark = pytest.mark.simulated
KEY = bytes(range(32))


def refusal(*arguments):
    ended = run_ours(*arguments)
    assert ended.returncode and "only voter" not in ended.stdout
    return ended.stderr


def recover(directory, *options, run=succeeds):
    return asyncio.to_thread(run, "raft", "recover", str(directory), *map(str, options))


def copy_running(directory, target):
    """Leave out the files that a running member replaces in the background."""
    shutil.copytree(directory, target, ignore=shutil.ignore_patterns("outcomes", "*newsegment*"))


def files_of(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


async def term_after_elections(group):
    async with group.client() as client:
        for _ in range(4):
            await client.atransfer()
    return (await group.leader()).status().term


@pytest.mark.parametrize(("kind", "key"), [(InMemory, None), (OnSqlite, KEY)], ids=["plain", "encrypted"])
@in_loop
async def test_a_group_is_recovered_from_a_learner_and_grows_again(tmp_path, kind, key):
    group = Operated(tmp_path, "abc", kind, key=key, group="bank")
    (tmp_path / "key").write_text(KEY.hex())
    (tmp_path / "key").chmod(0o600)
    options = ["--encryption_key_file", tmp_path / "key"] if key else []
    await asyncio.gather(group.start("a", peers={"a": group.peers["a"]}), group.start("b", join=True))
    async with group.client(group="bank") as client:
        await client.aadd("b", group.peers["b"], learner=True)
        await healthy(client)
        await client.apropose(b"a secret")
        await healthy(client)
        last = group.replicas["b"].status().last
        await group.stop("b")
        await client.apropose(b"lost")
        await group.stop("a")
        before = files_of(tmp_path / "b")
        assert not key or "encrypted" in await recover(tmp_path / "b", run=refusal)
        assert "no member of the group 'x'" in await recover(tmp_path / "b", "--group", "x", *options, run=refusal)
        text = await recover(tmp_path / "b", "--dry_run", *options)
        assert f"is a learner, and has the operations up to {last}, which was written at" in text
        assert files_of(tmp_path / "b") == before
        assert "is now the only voter" in await recover(tmp_path / "b", *options)
        await asyncio.gather(group.start("b", join=True), group.start("c", join=True))
        await client.aadd("c", group.peers["c"])
        await client.apropose(b"more")
        assert [one.name for one in (await healthy(client)).members if one.is_voter] == ["b", "c"]
        assert group.replicas["c"].machine.payloads() == [b"a secret", b"more"]
    await group.__aexit__()
    assert any(b"kudulogf" in data for data in files_of(tmp_path / "b").values()) == (key is None)


@in_loop
async def test_a_recovery_that_is_needless_or_loses_too_much_is_refused(tmp_path):
    async with Operated(tmp_path, "abcde") as group, group.client() as client:
        await healthy(client)
        assert "stop the member" in await recover(tmp_path / "a", "--force", run=refusal)
        await group.stop("a")
        before = files_of(tmp_path / "a")
        await client.apropose(b"x")
        await group.level()
        assert "the group has the leader" in await recover(tmp_path / "a", run=refusal)
        await asyncio.gather(*map(group.stop, "de"))
        await until(lambda: not any(replica.leader for replica in group.replicas.values()))
        assert "a, b, c are a majority" in await recover(tmp_path / "a", run=refusal)
        await group.stop("c")
        shutil.rmtree(tmp_path / "c")
        await group.start("c")
        assert "member b has a newer log" in await recover(tmp_path / "a", run=refusal)
        await group.stop("c")
        assert "has no operation" in await recover(tmp_path / "c", "--force", run=refusal)
        assert "no member of a group" in await recover(tmp_path, run=refusal)
        assert files_of(tmp_path / "a") == before
        await recover(tmp_path / "a", "--force")


@pytest.mark.parametrize("fault", ["corrupt", "missing"])
@in_loop
async def test_a_member_with_a_bad_file_in_its_snapshot_is_recovered_only_by_force(tmp_path, fault):
    async with Operated(tmp_path, "ab", OnSqlite) as group, group.client() as client:
        await client.apropose(b"x")
        await healthy(client)
        await client.asnapshot("a")
        await asyncio.gather(*map(group.stop, "ab"))
        await recover(tmp_path / "a", "--dry_run")
        file = min(tmp_path.glob("a/snapshots/*/*"))
        if fault == "missing":
            file.unlink()
        else:
            file.write_bytes(file.read_bytes()[::-1])
        for options in ["--dry_run"], []:
            assert "snapshot cannot be loaded" in await recover(tmp_path / "a", *options, run=refusal)
        assert f"{file}: this file of the snapshot is {fault}" in await recover(tmp_path / "a", "--force")
        await group.start("a")
        await healthy(client)
        await client.asnapshot("a")
        assert group.replicas["a"].machine.payloads() == [b"x"]
        await group.stop("a")
        await recover(tmp_path / "a", "--dry_run")


@pytest.mark.parametrize("way", ["online", "offline", pytest.param("interrupted", marks=pytest.mark.slow)])
@in_loop
async def test_a_survivor_leads_in_a_later_term_than_any_that_it_has_missed(tmp_path, monkeypatch, way):
    def fail(*_, **__):
        raise DiskError("the disk has failed")

    async with Operated(tmp_path) as group:
        await (await group.leader()).propose(b"x")
        await group.level()
        await group.stop("a")
        term = await term_after_elections(group)
        await asyncio.gather(*map(group.stop, "bc"))
        if way == "interrupted":
            with monkeypatch.context() as patch:
                patch.setattr(raft_survivor, "write_consensus_metadata", fail)
                await recover(tmp_path / "a", run=refusal)
        if way != "online":
            await recover(tmp_path / "a")
        replica = await group.start("a")
        if way == "online":
            await replica.unsafe_change_config(["a"])
        async with replica.leadership() as token:
            assert token > term and group.values("a") == ["x"]


@in_loop
async def test_each_restore_of_a_backup_has_later_terms(tmp_path):
    async with Operated(tmp_path / "old", "ab") as group, group.client() as client:
        await client.abackup(tmp_path / "backup")
        term = await term_after_elections(group)
    for directory in tmp_path / "first", tmp_path / "second":
        for name in "ab":
            consensus.restore(tmp_path / "backup", directory / name, me=name)
        async with Operated(directory, "ab") as group:
            assert (await group.leader()).status().term > term
            term = await term_after_elections(group)


def test_terms_also_jump_if_the_clock_is_behind():
    assert term_after_loss(1 << 50) > (1 << 50) + 1_000_000


@in_loop
async def test_a_restored_directory_starts_only_under_the_name_of_its_group(tmp_path):
    async with Operated(tmp_path / "old", "a", group="bank") as group, group.client(group="bank") as client:
        await client.apropose(b"x")
        await client.abackup(tmp_path / "backup")
    consensus.restore(tmp_path / "backup", tmp_path / "a", me="a")
    for _ in range(2):
        with pytest.raises(InvalidArgument, match="a group with another name"):
            await Operated(tmp_path, "a").start("a")
    for name, count in ("bank", 1), ("another that shares the directory", 0):
        async with Operated(tmp_path, "a", group=name) as group:
            assert await group.replicas["a"].query() == count


@in_loop
async def test_members_that_return_yield_to_a_survivor_that_has_missed_their_last_config(tmp_path):
    async with Operated(tmp_path) as group:
        await (await group.leader()).propose(b"x")
        await group.level()
        await group.stop("a")
        leader = await group.leader()
        await leader.change_config(add={"d": group.peers["a"].replace("127.0.0.1", "localhost")}, learner=True)
        await leader.change_config(remove=["d"])
        await group.level()
        await asyncio.gather(*map(group.stop, "bc"))
        await recover(tmp_path / "a")
        a, *others = [await group.start(name) for name in "abc"]
        await until(lambda: all(one.status().is_removed for one in others))
        assert await group.leader() is a


async def recover_a_without_the_last_writes(group, count):
    await (await group.leader()).propose(b"kept")
    await group.level()
    await group.stop("a")
    await (await group.leader()).propose_many([b"lost"] * count)
    await group.level()
    await asyncio.gather(*map(group.stop, "bc"))
    await recover(group.folder / "a")
    await group.start("a")
    return await group.leader()


@pytest.mark.parametrize("return_first", [True, False])
@in_loop
async def test_members_that_are_added_again_with_their_old_files_elect_no_second_leader(tmp_path, return_first):
    async with Operated(tmp_path) as group:
        survivor = await recover_a_without_the_last_writes(group, 20)
        if return_first:
            others = await asyncio.gather(*map(group.start, "bc"))
            await until(lambda: all(one.status().is_removed for one in others))
        for name in "bc":
            await survivor.change_config(add={name: group.peers[name]})
        if not return_first:
            await asyncio.gather(*map(group.start, "bc"))
        async with consensus.connect({name: group.peers[name] for name in "bc"}) as client:
            with pytest.raises(Timeout):
                await client.apropose(b"to the old group", timeout=5)
        await (await group.leader()).propose(b"last")
        assert survivor.machine.payloads() == [b"kept", b"last"]


@in_loop
async def test_a_member_that_catches_up_while_a_peer_is_silent_is_no_longer_removed(tmp_path, monkeypatch):
    config_of, rounds = KrpcTransport.committed_config_of, []

    async def with_c_silent(transport, peer, origin):
        if peer == "c":
            await until(lambda: returned.status().config == survivor.status().config)
            rounds.append(peer)
        return await config_of(transport, peer, origin)

    async with Operated(tmp_path) as group:
        await (await group.leader()).propose(b"x")
        await group.level()
        await asyncio.gather(*map(group.stop, "abc"))
        await recover(tmp_path / "a")
        survivor, returned = [await group.start(name) for name in "ab"]
        await until(lambda: list(tmp_path.glob("b/removal/" + "?" * 32)))
        await group.stop("b")
        await (await group.leader()).change_config(add={"b": group.peers["b"]}, learner=True)
        monkeypatch.setattr(KrpcTransport, "committed_config_of", with_c_silent)
        returned = await group.start("b")
        await until(lambda: rounds and not list(tmp_path.glob("b/removal/*")))
        assert not returned.status().is_removed


@in_loop
async def test_a_snapshot_of_the_survivor_replaces_a_state_with_lost_operations(tmp_path):
    async with Operated(tmp_path, "abc", OnSqlite) as group, group.client() as client:
        survivor = await recover_a_without_the_last_writes(group, 3)
        while survivor.status().first_index < 10:       # It logs only operations that apply() does not see.
            await group.stop("a")
            survivor = await group.start("a")
            await client.asnapshot()
        returned = await group.start("b")
        await client.aadd("b", group.peers["b"])
        await healthy(client)
        assert returned.machine.payloads() == [b"kept"]


@in_loop
async def test_a_restored_backup_replaces_a_state_with_the_same_index(tmp_path):
    async with Operated(tmp_path, "a", OnSqlite) as group, group.client() as client:
        await client.apropose(b"saved")
        await client.abackup(tmp_path / "backup")
        group.replicas["a"].machine.db.execute("update ops set payload = 'changed'")
        await group.stop("a")
        shutil.rmtree(tmp_path / "a")
        consensus.restore(tmp_path / "backup", tmp_path / "a", me="a")
        assert (await group.start("a")).machine.payloads() == [b"saved"]


@in_loop
async def test_no_backup_is_taken_of_a_member_of_another_group(tmp_path):
    async with Operated(tmp_path) as group, group.client() as client:
        await client.apropose(b"x")
        await client.aremove("c")
        await group.stop("c")
        shutil.rmtree(tmp_path / "c")
        await (await group.start("c", peers={"c": group.peers["c"]})).ready()
        with pytest.raises(InvalidArgument, match="another group"):
            await client.abackup(tmp_path / "backup", member="c")


@in_loop
async def test_the_status_reports_two_members_that_were_both_recovered(tmp_path):
    async with Operated(tmp_path) as group:
        await (await group.leader()).propose(b"x")
        await group.level()
        await asyncio.gather(*map(group.stop, "abc"))
        for name in "ab":
            await recover(tmp_path / name)
        for name in "ab":
            await (await group.start(name)).ready()
        ended = await group.command("status")
        assert ended.returncode == 1 and "another group" in ended.stdout


@in_loop
async def test_a_log_that_a_repair_has_shortened_is_recovered_only_by_force_and_then_runs(tmp_path, monkeypatch):
    monkeypatch.setattr(Capture, "_replays_an_error", False)        # A snapshot would have all that the log loses.
    async with Operated(tmp_path, segment_size="64KiB") as group:
        for seed in range(6):
            with pytest.raises(ValueError, match="no"):
                await (await group.leader()).propose(b"!no" + random.Random(seed).randbytes(1500).hex().encode())
        await group.replicas["a"].ready()
        await asyncio.gather(*map(group.stop, "abc"))
        (segment,) = tmp_path.glob("a/wals/*/wal-*")
        (data := bytearray(segment.read_bytes()))[len(data) // 2] ^= 1
        segment.write_bytes(data)
        await asyncio.to_thread(run_ours, "wal", "repair", str(segment.parent), "--out", str(tmp_path / "repaired"))
        shutil.rmtree(segment.parent)
        (tmp_path / "repaired").rename(segment.parent)
        assert "lost a part of its log" in await recover(tmp_path / "a", run=refusal)
        await recover(tmp_path / "a", "--force")
        await group.start("a")
        assert await (await group.leader()).propose(b"x") == await group.replicas["a"].query() == 1


@in_loop
async def test_the_only_voter_goes_on_without_its_log_only_by_the_command_that_it_names(tmp_path):
    async with Operated(tmp_path, "a") as group:
        await (await group.leader()).propose(b"kept")
        await group.replicas["a"].snapshot()
        await group.replicas["a"].propose(b"lost")
        await group.stop("a")
        shutil.rmtree(tmp_path / "a/wals")
        with pytest.raises(CorruptionError, match="gives up the operations after") as refused:
            await group.start("a")
        await asyncio.to_thread(succeeds, *shlex.split(refused.value.advice.split("`")[1])[1:])
        await group.start("a")
        assert await (await group.leader()).propose(b"new") == 2


@in_loop
async def test_an_old_copy_of_the_founder_does_not_pass_for_a_recovery(tmp_path):
    group = Operated(tmp_path)
    a = await group.start("a", peers={"a": group.peers["a"]})
    await (await group.leader()).propose(b"x")
    copy_running(tmp_path / "a", tmp_path / "alone")
    for name in "bc":
        await group.start(name, join=True)
        await a.change_config(add={name: group.peers[name]})
        await until(lambda: len(a.status().config.voters) == len(group.replicas))
    await a.propose(b"y")
    await group.stop("a")
    shutil.rmtree(tmp_path / "a")
    (tmp_path / "alone").rename(tmp_path / "a")
    await group.start("a")
    await asyncio.sleep(4)      # of simulated time
    await group.stop("a")
    assert await (await group.leader()).query() == 2
    await group.__aexit__()


@in_loop
async def test_a_log_with_a_hole_in_its_unsynced_tail_is_recovered_only_by_force(tmp_path):
    async with Operated(tmp_path, durability="os", segment_size="64KiB") as group:
        for seed in range(6):
            await (await group.leader()).propose(random.Random(seed).randbytes(1500).hex().encode())
            await group.level()
        copy_running(tmp_path / "a", tmp_path / "crashed")
    (segment,) = tmp_path.glob("crashed/wals/*/wal-*")
    (data := bytearray(segment.read_bytes()))[4096:8192] = bytes(4096)
    segment.write_bytes(data)
    assert "lost a part of its log" in await recover(tmp_path / "crashed", run=refusal)


@pytest.mark.parametrize(("fault", "text"), [("no log", "lost a part of its log"), ("no snapshot", "no snapshot"),
                                             ("a corrupt entry", "checksum")])
@in_loop
async def test_a_dry_run_refuses_a_member_that_could_not_start(tmp_path, fault, text):
    async with Operated(tmp_path, "ab", OnSqlite, segment_size="16KiB") as group:
        for seed in range(12):
            await (await group.leader()).propose(random.Random(seed).randbytes(9000))
            await group.level()
            if seed in (4, 6):
                await group.replicas["a"].snapshot()
    if fault == "a corrupt entry":
        segment = sorted(tmp_path.glob("a/wals/*/wal-*"))[1]
        (data := bytearray(segment.read_bytes()))[3000] ^= 1
        segment.write_bytes(data)
    else:
        shutil.rmtree(tmp_path / "a" / ("wals" if fault == "no log" else "snapshots"))
    assert text in await recover(tmp_path / "a", "--dry_run", run=refusal)


@pytest.mark.parametrize("uncommitted_count", [2, 3, 4, 20])        # Its promotion may get the index of that config.
@in_loop
async def test_a_member_with_an_uncommitted_config_learns_of_its_removal_and_can_return(tmp_path, uncommitted_count):
    async with Operated(tmp_path) as group, group.client() as client:
        await client.atransfer("b")
        await healthy(client)
        await asyncio.gather(*map(group.stop, "ac"))
        b = group.replicas["b"]
        with pytest.raises(Timeout):
            await b.propose_many([b"lost"] * uncommitted_count, timeout=0.01)
        with pytest.raises(Timeout):
            await b.change_config(remove=["c"], force=True, timeout=0.01)
        assert b.status().pending_config
        await group.stop("b")
        await recover(tmp_path / "a")
        a, b = [await group.start(name) for name in "ab"]
        await until(lambda: b.status().is_removed)
        await a.change_config(add={"b": group.peers["b"]})
        await until(lambda: "b" in a.status().config.voters and not list(tmp_path.glob("b/removal/*")))
        await healthy(client)
        assert await client.atransfer("b") == "b"


@in_loop
async def test_an_interrupted_restore_does_not_start_as_an_empty_group(tmp_path):
    async with Operated(tmp_path, "a", OnSqlite) as group, group.client() as client:
        await client.apropose(b"x")
        await client.abackup(tmp_path / "backup")
    consensus.restore(tmp_path / "backup", tmp_path / "new" / "a", me="a")
    min(tmp_path.glob("new/a/snapshots/*")).unlink()        # It is written last.
    with pytest.raises(InvalidArgument, match="restore into this directory has not finished"):
        async with Operated(tmp_path / "new", "a", OnSqlite):
            pass
