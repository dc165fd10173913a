"""With Tls, a group serves only certificates of its CA, and takes Raft's messages only from members."""
import ipaddress
import ssl
import time

import pytest
from cryptography import x509
from support.replicas.replica_group import Group, Register
from support.replicas.replica_process import free_addresses
from support.rpc.dated_certificates import dated, rpc_flags
from support.waiting import in_loop, until

import consensus
from consensus import MemoryNetwork, RaftReplica, Timeout, Tls
from consensus.replica import replica as replica_module
from consensus.transport.addresses import split_address
from kudu_storage.errors import AuthenticationRefused, InvalidArgument, RemoteError, ServerNotTrusted, WrongType
from kudu_storage.rpc import Channel, ConnectionOptions, Method
from kudu_storage.rpc.negotiation.certificates import names_of

pytestmark = pytest.mark.simulated
FAR = 4_000_000_000
CA, OTHER_CA = dated("ca", FAR), dated("another ca", FAR)


def files_of(directory, name, issuer=CA, trusted=(CA,), expires_at=FAR):
    directory.mkdir(exist_ok=True)
    certificate, ca, key = rpc_flags(directory, dated(name, int(expires_at), issuer), *trusted).values()
    return {"certificate": certificate, "key": key, "ca": ca}


def tls_of(directory, name, members="db-*", **options):
    return Tls(**files_of(directory / f"{name}.tls", name, **options), members=members)


class Secured(Group):
    def __init__(self, directory, names="abc"):
        super().__init__(directory, names, wire=True)

    def make(self, name, **options):
        return super().make(name, **options or {"tls": tls_of(self.folder, f"db-{name}")})


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@in_loop
async def test_members_and_clients_talk_over_mutual_tls(tmp_path, version):
    tls = tls_of(tmp_path, "app")
    tls.loaded.calling.maximum_version = version
    async with Secured(tmp_path) as group, consensus.connect(group.peers, tls=tls) as client:
        assert await client.apropose(b"x") == 1
        await group.level()
        assert all(group.values(name) == ["x"] for name in group.names)
        agreed = {channel.connection.agreed for channel in client._session()._channels.values()}
        assert agreed == {("certificate", version.name.replace("_", "."), True)}
        leader = await group.leader()
        follower = next(name for name in group.names if name != leader.name)
        assert leader._transport.endpoint.peers.connection(follower).agreed == ("certificate", "TLSv1.3", True)


@pytest.mark.parametrize(("options", "error", "text"), [
    (None, AuthenticationRefused, "requires mutual TLS, and the client has no certificate$"),
    ({"issuer": OTHER_CA}, AuthenticationRefused, "certificate is not trusted: unable to get local issuer"),
    ({"trusted": [OTHER_CA]}, ServerNotTrusted, "no trusted CA has signed"),
    ({"members": ["db-x"]}, ServerNotTrusted, r"no member's certificate: its names \['db-a'\] do not match")])
@in_loop
async def test_a_refused_client_learns_the_cause(tmp_path, options, error, text):
    tls = options and tls_of(tmp_path, "app", **options)
    async with Secured(tmp_path, "a") as group:
        async with consensus.connect(group.peers, tls=tls) as client:
            with pytest.raises(error, match=text):
                await client.apropose(b"x", timeout=None)
        async with consensus.connect({**group.peers, **free_addresses(["down"])}, tls=tls) as client:
            with pytest.raises(Timeout, match=text.rstrip("$")) as caught:
                await client.apropose(b"x", timeout=0.1)
        assert not caught.value.maybe_applied and not group.values("a")


@in_loop
async def test_a_client_with_tls_sends_nothing_to_a_group_without(tmp_path):
    async with Group(tmp_path, "a", wire=True) as group, \
            consensus.connect(group.peers, tls=tls_of(tmp_path, "app")) as client:
        with pytest.raises(AuthenticationRefused, match=r"this server has no certificate for that$"):
            await client.apropose(b"x")
        assert not group.values("a")


@in_loop
async def test_a_client_can_call_only_the_clients_service(tmp_path):
    async with Secured(tmp_path, "a") as group:
        services = group.replicas["a"]._transport.endpoint.registry.by_name
        methods = [Method(name, method) for name in services if "ReplicaService" not in name
                   for method in services[name].methods]
        assert len(methods) > 12
        channel = Channel(*split_address(group.peers["a"]), tls_of(tmp_path, "app").calling(ConnectionOptions()))
        for method in methods:
            with pytest.raises(RemoteError, match=r"only members may send this RPC.* client \['app'\]"):
                await channel.call(method, b"")
        await channel.close()


@pytest.mark.parametrize(("options", "text"), [
    (None, "has no certificate"), ({"issuer": OTHER_CA, "members": "*"}, "certificate is not trusted"),
    ({"members": "*"}, "only members may send")])
@in_loop
async def test_a_replica_without_a_members_certificate_stays_outside_and_says_why(tmp_path, options, text):
    async with Secured(tmp_path) as group:
        await group.leader()
        await group.level()
        await group.stop("c")
        outsider = await group.start("c", tls=options and tls_of(tmp_path, "app", **options))
        await (await group.leader()).propose(b"x")
        await until(lambda: any(text in failure.text for failure in outsider.status().failures))
        assert not group.values("c") and outsider.leader is None


@in_loop
async def test_certificates_and_the_ca_are_renewed_without_a_restart(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(replica_module, "TLS_REFRESH_S", 0.05)
    caplog.set_level("INFO", "kudu_storage.rpc.certificate_files")
    tls = tls_of(tmp_path, "app")
    async with Secured(tmp_path, "a") as group:
        (tmp_path / "db-a.tls/rpc_private_key_file").write_text("half written")
        await until(lambda: "the earlier TLS files stay in use" in caplog.text)
        files_of(tmp_path / "db-a.tls", "app")
        await until(lambda: "not a member's certificate" in caplog.text)
        files_of(tmp_path / "db-a.tls", "db-a", OTHER_CA)
        await until(lambda: "would accept this certificate: unable to get local issuer" in caplog.text)
        async with consensus.connect(group.peers, tls=tls) as client:
            assert await client.apropose(b"x") == 1
        files_of(tmp_path / "db-a.tls", "db-a", OTHER_CA, [OTHER_CA])
        await until(lambda: "new connections use them" in caplog.text)
        async with consensus.connect(group.peers, tls=tls) as client:
            with pytest.raises(ServerNotTrusted):
                await client.apropose(b"x")
            files_of(tmp_path / "app.tls", "app", OTHER_CA, [OTHER_CA])
            assert await client.apropose(b"x") == 2


@in_loop
async def test_an_expiry_is_announced_and_then_named(tmp_path, caplog):
    tls = tls_of(tmp_path, "app", expires_at=time.time() + 9)
    await until(lambda: tls.refresh() or " expires at " in caplog.text)
    await until(lambda: tls.refresh() or " has expired at " in caplog.text)
    assert len(caplog.records) == 2
    async with Secured(tmp_path, "a") as group, consensus.connect(group.peers, tls=tls) as client:
        with pytest.raises(AuthenticationRefused, match="certificate has expired"):
            await client.apropose(b"x")


def test_the_expiry_of_the_ca_is_announced_but_not_that_of_an_unrelated_one(tmp_path, caplog):
    expiring = dated("expiring ca", int(time.time()) + 86_400)
    tls_of(tmp_path, "db-a", trusted=[CA, expiring]).refresh()
    assert not caplog.records
    tls_of(tmp_path, "db-a", issuer=expiring, trusted=[CA, expiring]).refresh()
    assert "the certificate of a CA in " in caplog.text


def test_arguments_that_cannot_take_effect_are_refused(tmp_path):
    good, other = files_of(tmp_path / "one", "db-a") | {"members": "db-*"}, files_of(tmp_path / "two", "db-b")
    for wrong, text in [({"key": other["key"]}, "cannot use the certificate with the key"),
                        ({"ca": other["key"]}, "no complete PEM certificate"), ({"ca": tmp_path / "no"}, "cannot read"),
                        ({"members": []}, "members must"), ({"members": None}, "list of names"),
                        (files_of(tmp_path / "old", "db-a", expires_at=10**9), "has expired at 2001-09-09")]:
        with pytest.raises(InvalidArgument, match=text):
            Tls(**good | wrong)
    arguments = {"me": "a", "peers": {"a": "127.0.0.1:1"}, "sm": Register()}
    with pytest.raises(InvalidArgument, match="not a member's certificate"):
        RaftReplica(tmp_path, **arguments, tls=tls_of(tmp_path, "app"))
    with pytest.raises(InvalidArgument, match="only to the default transport"):
        RaftReplica(tmp_path, **arguments, tls=Tls(**good), transport=MemoryNetwork().transport("a"))
    with pytest.raises(WrongType):
        consensus.connect(arguments["peers"], tls=True)


def test_a_certificates_names_are_its_common_name_its_dns_names_and_its_uris():
    alternatives = [x509.DNSName("db-1.example"), x509.IPAddress(ipaddress.ip_address("10.0.0.1")),
                    x509.RFC822Name("db-2@example"), x509.UniformResourceIdentifier("spiffe://example/db")]
    assert names_of(dated("näme", FAR, CA, *alternatives).der) == ("näme", "db-1.example", "spiffe://example/db")


def test_a_member_keeps_its_certificate_if_the_new_one_is_only_for_servers(tmp_path, caplog):
    (tls := tls_of(tmp_path, "db-a")).check_member()
    rpc_flags(tmp_path / "db-a.tls", dated("db-a", FAR, CA, usages=(x509.OID_SERVER_AUTH,)), CA)
    tls.refresh()
    assert "the earlier TLS files stay in use" in caplog.text and "certificate purpose" in caplog.text


@in_loop
async def test_the_first_command_after_a_renewal_succeeds(tmp_path):
    tls = tls_of(tmp_path, "app", issuer=OTHER_CA, trusted=[OTHER_CA])
    async with Secured(tmp_path, "a") as group, consensus.connect(group.peers, tls=tls) as client:
        await group.leader()
        with pytest.raises(ServerNotTrusted):
            await client.astatus()
        files_of(tmp_path / "app.tls", "app")
        assert (await client.astatus()).is_healthy
