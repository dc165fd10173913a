"""With --rpc_member_names, certificates alone authenticate a cluster's servers, clients and commands."""
from __future__ import annotations

import asyncio
import dataclasses
import json
import logging
import os
import pickle
import shlex
import shutil
import subprocess
import sys
import time
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext

import pytest
from support.replicas.replica_process import free_addresses
from support.rpc.dated_certificates import dated, rpc_flags
from support.servers.flagged_servers import LOCAL
from support.waiting import in_loop, until

import consensus
from consensus.transport.addresses import split_address
from kudu_servers.base.security_flags import mutual_tls_flags
from kudu_servers.master import Master
from kudu_servers.tserver.server import TabletServer
from kudu_storage import Tls, client, schema_of
from kudu_storage.client import aio
from kudu_storage.client.cluster.access import connection_options
from kudu_storage.client.settings import ClientSettings
from kudu_storage.errors import (
    AuthenticationRefused,
    InvalidArgument,
    KuduNotAuthorized,
    RemoteError,
    ServerUnavailable,
    WrongType,
)
from kudu_storage.rpc import Channel, ConnectionOptions, Method, connect

FAR = 4_000_000_000
CA, OTHER_CA = dated("ca", FAR), dated("another ca", FAR)
LIST_TABLES = Method("kudu.master.MasterService", "ListTables")
GET_FLAGS = Method("kudu.server.GenericService", "GetFlags")


@dataclasses.dataclass
class Person:
    id: int
    name: str


def tls_of(directory, name, members="db-*", issuer=CA, trusted=(CA,), expires_at=FAR):
    """Writes the files, or replaces them."""
    (files := directory / f"{name}.tls").mkdir(exist_ok=True)
    certificate, ca, key = rpc_flags(files, dated(name, int(expires_at), issuer), *trusted).values()
    return Tls(certificate=certificate, key=key, ca=ca, members=members)


def flags_of(directory, name, **flags):
    return {**LOCAL, "fs_wal_dir": directory / name, **mutual_tls_flags(tls_of(directory, f"db-{name}")), **flags}


@asynccontextmanager
async def lone_master(directory, **flags):
    async with Master(**flags_of(directory, "m", default_num_replicas=1, **flags)) as master:
        await master.ready()
        yield master


@asynccontextmanager
async def small_cluster(directory, **flags):
    async with lone_master(directory) as master, \
            TabletServer(**flags_of(directory, "t", tserver_master_addrs=master.address, **flags)) as server:
        await server.ready()
        yield master


async def call(server, method, options):
    channel = Channel(*split_address(server.address), options)
    try:
        return await channel.call(method, b"", timeout_s=30)
    finally:
        await channel.close()


def create_people(connected, n_replicas=1):
    connected.create_table("people", schema_of(Person, "id"), client.Partitioning().set_range_partition_columns(["id"]),
                           n_replicas=n_replicas)
    people = connected.table("people")
    people.upsert({"id": 1, "name": "Ada"})
    return people


def options_of(tls):
    return [f"--tls_{name}={','.join(value) if name == 'members' else value}" for name, value in tls.arguments.items()]


async def command(*arguments, **environment):
    done = await asyncio.to_thread(
        subprocess.run, [sys.executable, "-m", "kudu_storage", *arguments], env=os.environ | environment, text=True,
        capture_output=True, check=False, timeout=120)
    return done.returncode, done.stdout + done.stderr


def test_tls_is_one_class_that_is_rebuilt_from_its_paths(tmp_path):
    tls = tls_of(tmp_path, "app", ["db-*", "spare"])
    assert Tls is consensus.Tls
    assert {tls} == {Tls(**json.loads(json.dumps(tls.arguments))), pickle.loads(pickle.dumps(tls))}
    assert tls != tls_of(tmp_path, "app") and b"PRIVATE" not in pickle.dumps(tls)


def test_the_settings_that_an_earlier_release_pickled_have_no_tls():
    settings = ClientSettings.__new__(ClientSettings)
    settings.__setstate__([client.Client, ("m:7051",), 1, 1, None, False, 0, (), False, True])
    assert settings.tls is None and settings in {dataclasses.replace(settings)}


@in_loop
async def test_a_client_reads_and_writes_as_the_user_in_its_certificate(tmp_path, caplog):
    def use(address):
        with client.connect(address, tls=tls) as connected:
            people = create_people(connected)
            assert people.owner == "app"
            assert pickle.loads(pickle.dumps(people)).get(1)["name"] == "Ada"
            token, = people.scan_token_builder().build()
            assert pickle.loads(pickle.dumps(token)).into_kudu_scanner().open().read_all_tuples() == [(1, "Ada")]

    tls = tls_of(tmp_path, "app")
    async with small_cluster(tmp_path, tserver_enforce_access_control=True) as master:
        await asyncio.to_thread(use, master.address)
        async with aio.connect(master.address, tls=tls) as connected:
            assert (await (await connected.table("people")).get(1))["name"] == "Ada"
            assert not connected.cluster.masters.known_leader.response.HasField("authn_token")
            assert {channel.connection.agreed for channel in connected.cluster.servers._channels.values()} == {
                ("certificate", "TLSv1.3", True)}
        assert master.base.keyring.terms.check_token is None
        assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


@in_loop
async def test_a_refused_client_learns_the_cause_and_what_to_give(tmp_path):
    async with lone_master(tmp_path) as master:
        for name, options, text in [
                ("app", None, r"has no certificate; try: .*tls=kudu_storage.Tls.* --tls_certificate"),
                ("app", {"issuer": OTHER_CA}, r"not trusted: unable to get local issuer.*; try: .*--tls_certificate"),
                ("app", {"trusted": [OTHER_CA]}, r"no trusted CA has signed.*; try: add .*rpc_ca_certificate_file"),
                ("app", {"members": "db-x"}, r"its names \['db-m'\] do not match.*; try: .* to the members"),
                ("member", {}, "must have a name, and one other than 'member'")]:
            tls = None if options is None else tls_of(tmp_path, name, **options)
            with pytest.raises(KuduNotAuthorized, match=text):
                await asyncio.to_thread(client.connect, master.address, tls=tls)


@in_loop
async def test_a_member_is_a_superuser_and_other_certificates_follow_the_access_lists(tmp_path):
    def as_user(name):
        return connection_options(tls=tls_of(tmp_path, name))

    async with lone_master(tmp_path, superuser_acl="admin", user_acl="app") as master:
        for name, method in [("db-x", GET_FLAGS), ("db-x", LIST_TABLES), ("admin", GET_FLAGS), ("app", LIST_TABLES)]:
            await call(master, method, as_user(name))
        for name, method in [("app", GET_FLAGS), ("guest", LIST_TABLES),
                             ("app", Method("kudu.consensus.ConsensusService", "GetNodeInstance")),
                             ("admin", Method("kudu.master.MasterService", "TSHeartbeat"))]:
            with pytest.raises(RemoteError, match="Not authorized"):
                await call(master, method, as_user(name))
        with pytest.raises(AuthenticationRefused):
            await call(master, LIST_TABLES, ConnectionOptions(user="member"))


@pytest.mark.parametrize("flags", [{"user_acl": "ann"}, {"superuser_acl": "ann"}, {"authz_policy_file": "policy.toml"}])
def test_a_list_or_a_policy_requires_authentication_unless_that_flag_is_given(tmp_path, flags):
    with pytest.raises(InvalidArgument, match=rf"--{min(flags)} would exclude no user.*--rpc_authentication=optional"):
        Master(fs_wal_dir=tmp_path, **flags)
    for more, is_required in [({"rpc_authentication": "optional"}, False), ({"keytab_file": "kudu.keytab"}, True),
                              ({"keytab_file": "kudu.keytab", "rpc_authentication": "optional"}, False)]:
        master = Master(fs_wal_dir=tmp_path, **flags, **more)
        assert master.base.keyring.terms.require_authentication == is_required
        assert (master.flags.shown("rpc_authentication", True) == "required") == is_required


def test_lists_that_name_everyone_require_nothing(tmp_path):
    assert not Master(fs_wal_dir=tmp_path, user_acl="*", superuser_acl="").base.keyring.terms.require_authentication


@pytest.mark.parametrize(("has_policy", "flags", "is_enforced"), [
    (True, {}, True), (False, {}, False), (True, {"tserver_enforce_access_control": False}, False)])
@in_loop
async def test_a_tablet_server_follows_the_masters_policy_from_its_start(tmp_path, has_policy, flags, is_enforced):
    (policy := tmp_path / "policy.toml").write_text("[grants]")
    address, stranger = free_addresses("m")["m"], connection_options(tls=tls_of(tmp_path, "app"))
    list_tablets = Method("kudu.tserver.TabletServerService", "ListTablets")
    async with TabletServer(**flags_of(tmp_path, "t", tserver_master_addrs=address, **flags)) as server:
        await call(server, list_tablets, connection_options(tls=tls_of(tmp_path, "db-x")))
        if not flags:
            with pytest.raises(ServerUnavailable, match="whether the cluster has a policy"):
                await call(server, list_tablets, stranger)
        async with lone_master(tmp_path, rpc_bind_addresses=address, authz_policy_file=policy if has_policy else ""):
            await server.ready()
            with pytest.raises(RemoteError, match="Not authorized") if is_enforced else nullcontext():
                await call(server, list_tablets, stranger)


@in_loop
async def test_the_flags_for_tls_versions_apply(tmp_path):
    async with lone_master(tmp_path, rpc_tls_excluded_protocols="TLSv1.3") as master:
        connection = await connect(*split_address(master.address), connection_options(tls=tls_of(tmp_path, "app")))
        assert connection.agreed == ("certificate", "TLSv1.2", True)
        await connection.close()


@in_loop
async def test_arguments_that_cannot_take_effect_are_refused(tmp_path):
    flags, tls = flags_of(tmp_path, "m"), tls_of(tmp_path, "app")
    for changed, text in [({"rpc_authentication": "optional"}, "needs --rpc_authentication=required"),
                          ({"keytab_file": "kudu.keytab"}, "cannot be combined with --keytab_file"),
                          (mutual_tls_flags(tls), "not a member's certificate"),
                          (mutual_tls_flags(tls_of(tmp_path, "db-x", issuer=OTHER_CA)), "no server with the CAs")]:
        with pytest.raises(InvalidArgument, match=text):
            await Master(**flags | changed).start()
    with pytest.raises(InvalidArgument, match="must not contain a comma"):
        mutual_tls_flags(tls_of(tmp_path, "app", "db-1, Inc."))
    with pytest.raises(InvalidArgument, match="cannot be combined with a JWT"):
        client.connect("127.0.0.1", tls=tls, jwt="token")
    with pytest.raises(WrongType, match=r"must be a kudu_storage\.Tls"):
        client.connect("127.0.0.1", tls="app.pem")


@in_loop
async def test_servers_and_clients_use_renewed_files(tmp_path):
    options = connection_options(tls=tls_of(tmp_path, "app", trusted=(CA, OTHER_CA)))
    async with lone_master(tmp_path) as master:
        await call(master, LIST_TABLES, options)
        terms, reloader = master.base.keyring.terms, master.base.reloader
        before = terms.tls
        tls_of(tmp_path, "db-m", issuer=OTHER_CA)
        reloader.request()
        await until(lambda: reloader.watches[0].failure)
        assert terms.tls is before
        tls_of(tmp_path, "db-m", issuer=OTHER_CA, trusted=[OTHER_CA])
        reloader.request()
        await until(lambda: terms.tls is not before)
        with pytest.raises(AuthenticationRefused, match="not trusted"):
            await call(master, LIST_TABLES, options)
        tls_of(tmp_path, "app", issuer=OTHER_CA, trusted=[OTHER_CA])
        await call(master, LIST_TABLES, options)


@pytest.mark.slow
@in_loop
async def test_a_client_whose_certificate_expires_learns_the_cause(tmp_path):
    async with lone_master(tmp_path) as master:
        tls = tls_of(tmp_path, "app", expires_at=(end := time.time() + 2))
        await until(lambda: time.time() > end + 1)
        with pytest.raises(KuduNotAuthorized, match=r"certificate has expired; try: .*--tls_certificate"):
            await asyncio.to_thread(client.connect, master.address, tls=tls)
        with pytest.raises(InvalidArgument, match=r"has expired at .*; try: replace"):
            Tls(**tls.arguments)


@pytest.mark.slow
@pytest.mark.frames
@in_loop
async def test_a_master_joins_and_a_tablet_is_copied_and_the_commands_work(tmp_path):
    def fill():
        with client.connect(listed, tls=tls_of(tmp_path, "app")) as connected:
            create_people(connected, 3)

    def master_at(number):
        return Master(**flags_of(tmp_path, f"m{number}", rpc_bind_addresses=addresses[number], master_addresses=listed))

    def tablet_server(number):
        return TabletServer(**flags_of(tmp_path, f"t{number}", tserver_master_addrs=listed))

    addresses = list(free_addresses("abc").values())
    listed, member = ",".join(addresses), tls_of(tmp_path, "db-admin")
    options = options_of(member)
    async with AsyncExitStack() as running:
        masters = await asyncio.gather(*(running.enter_async_context(master_at(number)) for number in range(3)))
        servers = [await running.enter_async_context(tablet_server(number)) for number in range(3)]
        await asyncio.gather(*(one.ready() for one in (*masters, *servers)))
        await asyncio.to_thread(fill)

        await masters[0].stop()
        code, output = await command("cluster", "doctor", listed, *options)
        assert code == 1 and shlex.join(options) in output, output
        shutil.rmtree(tmp_path / "m0")
        await (await running.enter_async_context(master_at(0))).ready()

        added = await running.enter_async_context(tablet_server(3))
        await added.ready()
        code, output = await command("table", "list", listed, "--list_tablets", *options)
        tablet_id = output.split("T ")[1].split()[0]
        code, output = await command("tablet", "change_config", "move_replica", listed, tablet_id, servers[0].uuid,
                                     added.uuid, *options)
        assert code == 0, output
        assert added.manager.running(tablet_id)
        await command("fs", "format", copy := f"--fs_wal_dir={tmp_path / 'copy'}")
        code, output = await command("local_replica", "copy_from_remote", tablet_id, added.address, copy, *options)
        assert code == 0 and "fetched" in output, output

        environment = {f"KUDU_STORAGE_{name[2:].upper()}": value
                       for name, _, value in (option.partition("=") for option in options)}
        for arguments in (("cluster", "ksck", listed, "--checksum_scan"), ("cluster", "doctor", listed)):
            code, output = await command(*arguments, **environment)
            assert code == 0, output
        code, output = await command("sql", listed, "SELECT name FROM people", *options)
        assert code == 0 and "Ada" in output, output
        async with aio.connect(listed, tls=member) as connected:
            assert (await connected.sql("SELECT name FROM people")).fetchall() == [("Ada",)]
        code, output = await command("table", "list", listed)
        assert code == 1 and "--tls_certificate" in output, output
