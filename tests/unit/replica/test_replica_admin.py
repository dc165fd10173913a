"""A client and the `raft` commands operate a running group, and a new group starts from its backup."""
import asyncio
import json
import os
import shutil

import pytest
from support.commands import run_ours
from support.replicas.disk_machines import OnSqlite
from support.replicas.operated_group import InMemory, Operated, healthy
from support.replicas.replica_group import TIMING
from support.replicas.replica_process import free_addresses
from support.rpc.dated_certificates import dated, rpc_flags
from support.waiting import in_loop, until

import consensus
from consensus import RequestDenied, Timeout
from consensus.replica import admin_service
from kudu_storage.errors import CorruptionError, InvalidArgument, MissingKey, NotFound, WrongKey

pytestmark = pytest.mark.simulated
KEY, OTHER_KEY, SECRET = bytes(range(32)), bytes(range(1, 33)), b"a secret of the state machine"
A_WHILE_S = 5 * TIMING.election_timeout_us / 1e6


async def backed_up(directory, kind=InMemory, count=3, **options):
    async with Operated(directory / "old", kind=kind) as group, group.client() as client:
        for _ in range(count):
            await client.apropose(SECRET)
        return await client.abackup(directory / "backup", **options)


def files_with_the_secret(directory):
    return [path for path in directory.rglob("*") if path.is_file() and SECRET in path.read_bytes()]


@in_loop
async def test_a_client_that_knows_one_member_replaces_the_leader(tmp_path):
    group = Operated(tmp_path, "abcd")
    initial = {name: group.peers[name] for name in "abc"}
    await asyncio.gather(*(group.start(name, peers=initial) for name in initial), group.start("d", join=True))
    async with consensus.connect({"a": group.peers["a"]}) as client:
        await client.apropose(b"x")
        assert await client.atransfer("b") == "b"
        await client.aadd("d", group.peers["d"])
        await client.aremove("b")
        status = await healthy(client)
        assert [member.name for member in status.members] == ["a", "c", "d"] and status.leader != "b"
        assert (await client.acheck()).hashes == dict.fromkeys("acd", "x")
        assert (await client.asnapshot("d")).index == group.replicas["d"].status().snapshot_index > 0
        with pytest.raises(RequestDenied, match="already a member"):
            await client.aadd("d", group.peers["d"])
        with pytest.raises(InvalidArgument, match="no member named 'e'"):
            await client.asnapshot("e")
    await group.__aexit__()


@in_loop
async def test_with_one_member_down_the_status_names_it_and_no_healthy_one_is_removed(tmp_path):
    async with Operated(tmp_path) as group, group.client() as client:
        leader = await group.leader()
        down, healthy_one = (name for name in "abc" if name != leader.name)
        await group.stop(down)
        with pytest.raises(RequestDenied, match=f"no response from {down}"):
            await client.aremove(healthy_one)
        ended = await group.command("status")
        assert ended.returncode == 1 and f"Member {down} has a problem: " in ended.stdout
        ended = await group.command("check")
        assert ended.returncode == 1 and f"Member {down} was not compared" in ended.stdout
        with pytest.raises(Timeout, match=f"{down}: .*refused"):
            await client.atransfer(down, timeout=1)
        await client.aremove(down)
        assert (await group.command("status")).returncode == 0
        await group.stop(healthy_one)
        await until(lambda: not leader.is_leader)
        with pytest.raises(Timeout, match="the group has no leader"):
            await client.atransfer(timeout=1)


@in_loop
async def test_learners_at_wrong_addresses_can_be_removed_but_not_the_only_voter(tmp_path):
    async with Operated(tmp_path, "a") as group, group.client() as client:
        for name, address in free_addresses("bc").items():
            await client.aadd(name, address)
        await client.aremove("b")
        with pytest.raises(RequestDenied, match="only voter"):
            await client.aremove("a")
        await client.aremove("c")
        assert (await client.astatus()).is_healthy


@in_loop
async def test_two_members_that_are_removed_at_once_do_not_pass_the_leadership_back_and_forth(tmp_path):
    async with Operated(tmp_path, "ab") as group, group.client() as client:
        term = (await group.leader()).status().term
        results = await asyncio.gather(client.aremove("a"), client.aremove("b"), return_exceptions=True)
        assert any(results) and max(replica.status().term for replica in group.replicas.values()) <= term + 2
        assert await client.apropose(b"x") == 1


@in_loop
async def test_the_leadership_is_not_transferred_to_a_member_that_applies_nothing(tmp_path):
    async with Operated(tmp_path) as group, group.client() as client:
        leader = await group.leader()
        hung, other = (name for name in "abc" if name != leader.name)
        group.replicas[hung].machine.apply = lambda _: asyncio.Event().wait()
        await client.apropose(b"x")
        with pytest.raises(Timeout, match=f"{hung}: it has not applied all operations yet"):
            await client.atransfer(hung, timeout=1)
        assert await client.atransfer() == other


@in_loop
async def test_a_member_that_has_founded_a_group_of_its_own_is_not_taken_for_the_group(tmp_path, monkeypatch):
    async with Operated(tmp_path) as group, group.client() as client:
        await client.apropose(b"x")
        await group.stop("a")
        shutil.rmtree(tmp_path / "a")
        monkeypatch.setattr("consensus.replica.replica.is_from_former_group", lambda *_: False)     # as in 0.5.0
        await (await group.start("a", peers={"a": group.peers["a"]})).ready()
        assert (await client.abackup(tmp_path / "backup")).size_bytes == len('["x"]')
        assert "another group" in (await client.astatus()).members[0].problem
        assert not (await client.acheck(timeout=A_WHILE_S)).is_consistent
        async with consensus.connect({name: group.peers[name] for name in "ab"}) as of_two:
            await group.stop("c")
            assert (await of_two.astatus()).leader is None


@in_loop
async def test_a_check_under_writes_names_the_member_whose_state_differs_and_stops_none(tmp_path):
    async with Operated(tmp_path) as group, group.client() as client:
        writes = asyncio.gather(*(client.apropose(b"%d" % number) for number in range(300)))
        assert (await client.acheck()).is_consistent
        await writes
        group.values("c")[0] = "changed"
        ended = await group.command("check", "--json")
        assert ended.returncode == 1 and json.loads(ended.stdout)["differing"] == ["c"]
        assert (await client.astatus()).is_healthy and len(group.values("a")) == 300


@in_loop
async def test_a_check_does_not_call_members_equal_that_have_no_hash(tmp_path):
    async with Operated(tmp_path, kind=OnSqlite) as group, group.client() as client:
        found = await client.acheck()
        assert not found.is_consistent and "has no state_hash()" in found.errors["a"]


@in_loop
async def test_only_a_member_that_has_opted_in_serves_changes_and_copies(tmp_path):
    async with Operated(tmp_path, admin=False) as group, group.client() as client:
        await healthy(client)
        for call in (client.aadd("d", "127.0.0.1:1"), client.aremove("a"), client.atransfer(), client.asnapshot(),
                     client.abackup(tmp_path / "backup")):
            with pytest.raises(RequestDenied, match="admin="):
                await call
        assert not os.listdir(tmp_path / "backup")


@in_loop
async def test_with_tls_only_the_listed_names_are_administrators(tmp_path):
    def tls_of(name):
        (tmp_path / name).mkdir()
        certificate, ca, key = rpc_flags(tmp_path / name, dated(name, 4_000_000_000, authority), authority).values()
        return consensus.Tls(certificate=certificate, key=key, ca=ca, members="db")

    authority = dated("ca", 4_000_000_000)
    member = tls_of("db")
    for wrong in ({"tls": member, "admin": True}, {"admin": "ops"}, {"tls": member, "admin": []}):
        with pytest.raises((InvalidArgument, TypeError), match="admin"):
            Operated(tmp_path, **wrong).make("a")
    async with Operated(tmp_path, tls=member, admin="ops-*") as group:
        for tls in (tls_of("app"), member):
            async with group.client(tls=tls) as client:
                await healthy(client)
                with pytest.raises(RequestDenied, match="among the administrators"):
                    await client.asnapshot()
        certificate, key, ca = tls_of("ops-1")._paths
        ended = await group.command("snapshot", "--tls_certificate", certificate, "--tls_key", key, "--tls_ca", ca,
                                    "--tls_members", "db")
        assert ended.returncode == 0 and "Took a snapshot" in ended.stdout
        assert "mutual TLS" in (await group.command("status")).stderr


# -- backups -----------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("kind", [InMemory, OnSqlite])
@in_loop
async def test_a_group_with_other_members_starts_from_a_backup_and_grows(tmp_path, kind, monkeypatch):
    monkeypatch.setattr(admin_service, "PART_BYTES", 100)
    backup = await backed_up(tmp_path, kind)
    group = Operated(tmp_path / "new", "xyz", kind)
    for name in "xy":
        assert consensus.restore(backup.path, group.folder / name, me=name).last == backup.last
        await group.start(name, peers={name: group.peers[name] for name in "xy"})
    async with group.client() as client:
        assert await client.apropose(b"more") == 4
        joined = await group.start("z", join=True)
        await client.aadd("z", group.peers["z"])
        await healthy(client)
        await asyncio.gather(group.stop("x"), group.stop("y"))
        await asyncio.gather(group.start("x"), group.start("y"))
        assert await joined.query() == 4 and joined.machine.payloads() == [SECRET] * 3 + [b"more"]
    await group.__aexit__()


@pytest.mark.parametrize("third", ["empty", "another backup"])
@in_loop
async def test_members_that_were_not_restored_from_one_backup_form_no_group(tmp_path, third, caplog):
    backup, group = await backed_up(tmp_path), Operated(tmp_path / "new")
    for name in "ab":
        consensus.restore(backup.path, group.folder / name, me=name)
    if third != "empty":
        consensus.restore((await backed_up(tmp_path / "new", count=4)).path, group.folder / "c", me="c")
    async with group, group.client() as client:
        with pytest.raises(Timeout):
            await client.apropose(b"x", timeout=A_WHILE_S)
        assert "were not restored from the same backup" in caplog.text
        assert (await client.astatus()).members[0].problem == "it was not restored from the same backup as c"
        await group.stop("c")
        shutil.rmtree(group.folder / "c")
        consensus.restore(backup.path, group.folder / "c", me="c")
        await group.start("c")
        assert await client.apropose(b"x") == 4


@in_loop
async def test_a_restored_member_does_not_join_a_group_that_exists(tmp_path):
    backup = await backed_up(tmp_path)
    async with Operated(tmp_path / "new") as group:
        await group.leader()
        await group.stop("c")
        shutil.rmtree(group.folder / "c")
        consensus.restore(backup.path, group.folder / "c", me="c")
        restored = await group.start("c")
        assert "leads a group that exists already" in str(await until(lambda: restored.failure))


@pytest.mark.parametrize("kind", [InMemory, OnSqlite])
@in_loop
async def test_a_backup_with_any_file_missing_cut_or_changed_is_not_restored(tmp_path, kind):
    backup = await backed_up(tmp_path, kind)
    for path in [path for path in (tmp_path / "backup").rglob("*") if path.is_file()]:
        intact = path.read_bytes()
        for damaged in (None, b"", intact[:-1], intact + b"\0", intact[:40] + bytes([intact[40] ^ 1]) + intact[41:]):
            path.unlink() if damaged is None else path.write_bytes(damaged)
            with pytest.raises((CorruptionError, NotFound)):
                consensus.restore(backup.path, tmp_path / "new", me="a")
            assert not (tmp_path / "new").exists() or not os.listdir(tmp_path / "new")
        path.write_bytes(intact)
    with pytest.raises(InvalidArgument, match="not an empty directory"):
        consensus.restore(backup.path, tmp_path / "old" / "a", me="a")
    assert (tmp_path / "old" / "a" / "instance").exists()


@in_loop
async def test_a_backup_that_is_abandoned_releases_its_snapshot(tmp_path):
    async with Operated(tmp_path, "a", OnSqlite) as group, group.client() as client:
        await client.apropose(b"x")
        await client._session().command(group.peers["a"], None, "begin_backup", False)
        await client.apropose(b"y")
        await client.asnapshot()
        assert len(os.listdir(tmp_path / "a" / "snapshots")) == 3
        await asyncio.sleep(admin_service._BACKUP_IDLE_S)
        await until(lambda: len(os.listdir(tmp_path / "a" / "snapshots")) == 2)


@in_loop
async def test_a_state_on_disk_has_encrypted_snapshots_and_backups_under_each_members_own_key(tmp_path):
    group = Operated(tmp_path / "old", "ab", OnSqlite)
    await group.start("a", peers={"a": group.peers["a"]}, key=KEY)
    async with group.client() as client:
        await client.apropose(SECRET)
        second = await group.start("b", join=True, key=OTHER_KEY)
        await client.aadd("b", group.peers["b"])
        assert await second.query() == 1 and second.machine.load_count == 1
        with pytest.raises(InvalidArgument, match="needs a key"):
            await client.abackup(tmp_path / "backup")
        await client.abackup(tmp_path / "backup", member="b", key=KEY)
    await group.__aexit__()
    with pytest.raises(MissingKey):
        consensus.restore(tmp_path / "backup", tmp_path / "new" / "a", me="a")
    with pytest.raises(WrongKey):
        consensus.restore(tmp_path / "backup", tmp_path / "new" / "a", me="a", key=OTHER_KEY)
    consensus.restore(tmp_path / "backup", tmp_path / "new" / "a", me="a", key=OTHER_KEY, backup_key=KEY)
    async with Operated(tmp_path / "new", "a", OnSqlite, key=OTHER_KEY) as group:
        assert await group.replicas["a"].query() == 1
    assert not any(files_with_the_secret(tmp_path / name) for name in ("old/a", "old/b", "backup", "new/a"))
    assert files_with_the_secret(tmp_path / "new"), "the state machine's own file shows that the search works"


@pytest.mark.parametrize(("arguments", "message"), [
    (["127.0.0.1:1"], "NAME=HOST:PORT"), (["a=127.0.0.1:1,a=127.0.0.1:2"], "same name twice"), ([""], "at least one"),
    (["a=127.0.0.1:1", "--tls_ca", "x"], "also needs --tls_certificate")])
def test_wrong_options_are_usage_errors(arguments, message):
    ended = run_ours("raft", "status", *arguments)
    assert ended.returncode == 2 and message in ended.stderr


@in_loop
async def test_a_restored_state_refuses_code_that_is_older_than_its_operations(tmp_path):
    class Newer(InMemory):
        code_version = 2

        def version_needed(self, payload):
            return 2

    async with Operated(tmp_path / "old", "a", Newer) as group, group.client() as client:
        await client.apropose(b"x")
        await client.abackup(tmp_path / "backup")
    consensus.restore(tmp_path / "backup", tmp_path / "new" / "a", me="a")
    with pytest.raises(consensus.StateDiverged, match="needs newer code"):
        await Operated(tmp_path / "new", "a").start("a")
    async with Operated(tmp_path / "new", "a", Newer) as group:
        assert await group.replicas["a"].query() == 1


@in_loop
async def test_a_restore_as_root_into_the_directory_of_a_service_warns(tmp_path, monkeypatch):
    backup, owners = await backed_up(tmp_path), {tmp_path / "service": 4242}
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr("kudu_storage.cli.raft.command.intended_owner", lambda path: owners.get(path, 0))
    for name in "service", "own":
        done = run_ours("raft", "restore", backup.path, str(tmp_path / name / "raft"), "--member", "a")
        assert not done.returncode and ("chown -R 4242" in done.stderr) == (name == "service")
