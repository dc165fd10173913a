"""Without TLS, a server listens only on the loopback, and admits only its own user and root."""
import asyncio
import os
import socket
import struct
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest
from support.replicas.replica_group import Register
from support.replicas.replica_process import free_addresses
from support.waiting import in_loop

from consensus import RaftReplica
from consensus.transport import Endpoint
from kudu_servers import Node
from kudu_servers.local import LocalCluster
from kudu_servers.master import Master
from kudu_storage import rpc, schema_of
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.rpc.local_users import LocalUsers

NOBODY = 65534
# The first call, as root, imports the modules while they can be read.
STRANGER = """
import asyncio, os, sys, consensus, kudu_storage.client as kudu
from consensus.transport.addresses import split_address
from kudu_storage import rpc

async def handshake(address):
    await (await rpc.connect(*split_address(address))).close()

def propose(address):
    with consensus.connect({"a": address}) as client:
        client.propose(b"x", timeout=60)

def list_tables(address):
    with kudu.connect(address, admin_timeout_ms=60_000) as client:
        client.list_tables()

def port(address):
    asyncio.run(handshake(address))

calls = [argument.split("=") for argument in sys.argv[1:]]
for name, address in calls:
    globals()[name](address)
os.setgroups([]), os.setgid(65534), os.setuid(65534)
for name, address in calls:
    try:
        globals()[name](address)
        print("admitted")
    except Exception as error:
        print(type(error).__name__, error)
"""


def check_stranger(is_admitted, *calls):
    done = subprocess.run([sys.executable, "-c", STRANGER, *calls], capture_output=True, text=True, timeout=120,
                          check=False)
    outcomes = done.stdout.splitlines()
    assert len(outcomes) == len(calls), done.stderr
    for outcome in outcomes:
        assert outcome == "admitted" if is_admitted else (
            outcome.startswith(("AuthenticationRefused", "KuduNotAuthorized")) and outcome.count("try:") == 1
            and f"runs as user {NOBODY}" in outcome and "insecure=True" in outcome), outcome


@pytest.mark.as_root
@pytest.mark.real_time
@pytest.mark.parametrize("insecure", [False, True])
def test_another_user_reaches_no_port_of_a_node(tmp_path, insecure):
    with Node.open(tmp_path / "node", insecure=insecure) as node:
        node.table("t", create=schema_of({"id": "int64 key"})).insert((1,))
        host, port = node.masters.split(":")
        check_stranger(insecure, f"list_tables={node.masters}", f"port={host}:{int(port) - 1}")


@pytest.mark.as_root
@pytest.mark.real_time
@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]"])
@pytest.mark.parametrize("insecure", [False, True])
@in_loop
async def test_another_user_proposes_to_no_replica(tmp_path, insecure, host):
    address = free_addresses("a")["a"].replace("127.0.0.1", host)
    async with RaftReplica(tmp_path, me="a", peers={"a": address}, sm=Register(), insecure=insecure) as replica:
        await asyncio.to_thread(check_stranger, insecure, f"propose={address}")
        assert len(replica.machine.values) == 1 + insecure


@pytest.mark.as_root
@pytest.mark.real_time
@pytest.mark.parametrize("partitions", [False, True])
@pytest.mark.parametrize("flags", [{}, {"trusted_subnets": "127.0.0.0/8"}], ids=["default", "as advised"])
def test_another_user_reaches_no_server_of_a_local_cluster(flags, partitions):
    with LocalCluster(1, flags=flags, partitions=partitions) as cluster:
        check_stranger(bool(flags), f"list_tables={cluster.master_addresses}", f"port={cluster.tservers[0].address}")


@pytest.mark.as_root
@pytest.mark.real_time
@in_loop
async def test_a_standalone_server_keeps_kudus_rule(tmp_path):
    async with Master(fs_wal_dir=tmp_path, rpc_bind_addresses="127.0.0.1:0", webserver_enabled=False) as master:
        await asyncio.to_thread(check_stranger, True, f"port={master.address}")


@pytest.mark.as_root
@pytest.mark.real_time
@pytest.mark.parametrize(("own", "trusts_neighbor"), [("100.64.0.1", True), ("11.0.0.1", False)])
def test_the_neighbors_of_a_public_address_are_not_trusted(own, trusts_neighbor):
    """The address is on the loopback interface of a new network namespace, and nothing is sent."""
    program = f"""
from kudu_storage.rpc.negotiation import is_trusted, trusted_subnets
print([is_trusted(host, trusted_subnets()) for host in ("{own}", "{own}0")])"""
    printed = subprocess.check_output(["unshare", "--net", "sh", "-c", f'ip address add {own}/24 dev lo && "$@"', "sh",
                                       sys.executable, "-c", program], text=True, timeout=120)
    assert printed.strip() == str([True, trusts_neighbor])


@contextmanager
def connected(host="127.0.0.1", family=socket.AF_INET, source=None):
    """Yields the two ends of a connection, and what judges them."""
    is_mapped = family == socket.AF_INET6 and "." in host
    with socket.create_server((host, 0), family=socket.AF_INET if is_mapped else family) as listener, \
            socket.socket(family) as client, closing(LocalUsers()) as users:
        if source is not None:
            client.bind((source, 0))
        client.connect((f"::ffff:{host}" if is_mapped else host, listener.getsockname()[1]))
        with listener.accept()[0] as accepted:
            yield client, accepted, users


@pytest.mark.real_time
@pytest.mark.parametrize("ends", [{}, {"source": "127.0.0.9"}, {"host": "::1", "family": socket.AF_INET6},
                                  {"family": socket.AF_INET6}], ids=["IPv4", "another address", "IPv6", "as Java"])
def test_the_own_user_is_admitted(ends):
    with connected(**ends) as (_, accepted, users):
        assert users.refusal_of(accepted) is None


@pytest.mark.real_time
@pytest.mark.parametrize("resets", [False, True])
def test_a_client_that_has_closed_its_socket_does_not_pass_for_root(resets):
    with connected() as (client, accepted, users):
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
        client.close()
        assert "does not tell" in str(users.refusal_of(accepted))


@pytest.mark.as_root
@pytest.mark.real_time
def test_a_server_of_an_ordinary_user_admits_that_user_and_root():
    with connected() as (client, accepted, users):
        for user, is_admitted in (0, True), (NOBODY, True), (NOBODY - 1, False):
            os.fchown(client.fileno(), user, -1)
            os.seteuid(NOBODY)
            try:
                assert (users.refusal_of(accepted) is None) == is_admitted
            finally:
                os.seteuid(0)


@pytest.mark.simulated
@pytest.mark.parametrize("host", ["0.0.0.0", "::", "10.0.0.1", "db-1"])
@in_loop
async def test_nothing_listens_beyond_the_loopback_without_tls(tmp_path, host):
    address = f"[{host}]:7050" if ":" in host else f"{host}:7050"
    refused = pytest.raises(InvalidArgument, match=r"without TLS.*insecure=True")
    with refused:
        RaftReplica(tmp_path / "a", me="a", peers={"a": address}, sm=Register())
    with refused:
        Node.open(tmp_path / "a", listen=address)
    with refused:
        await Endpoint("a", address).start()
    with refused:
        await rpc.Server(rpc.ServiceRegistry()).start(host)
    with pytest.raises(InvalidArgument, match="self needs --rpc_bind_addresses on the loopback"):
        Master(fs_wal_dir=tmp_path / "a", rpc_bind_addresses=address, trusted_subnets="self")
    assert not (tmp_path / "a").exists()
    RaftReplica(tmp_path / "a", me="a", peers={"a": address}, sm=Register(), insecure=True)


def test_insecure_is_no_text_and_applies_to_no_other_transport(tmp_path):
    arguments = {"me": "a", "peers": {"a": "127.0.0.1:7050"}, "sm": Register()}
    with pytest.raises(WrongType, match="True or False"):
        RaftReplica(tmp_path, **arguments, insecure="false")
    with pytest.raises(InvalidArgument, match="default transport"):
        RaftReplica(tmp_path, **arguments, insecure=True, transport=Endpoint("a", "127.0.0.1:7050").transport("t"))
