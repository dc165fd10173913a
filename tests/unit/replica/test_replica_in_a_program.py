"""What a replica tells the program around it and its remote callers, and what it leaves to forked children."""
import asyncio
import subprocess
import sys

import pytest
from support.replicas.replica_group import Group
from support.replicas.replica_process import free_addresses
from support.waiting import in_loop, until

from consensus import NotLeader, RequestDenied, Timeout
from kudu_storage.errors import RemoteError
from kudu_storage.rpc import Channel, Method, Server, Service, ServiceRegistry

FORKS = """
import asyncio, os, socket, sys
from consensus import RaftReplica, StateMachine
from kudu_storage.rpc import Channel, Server, ServiceRegistry

def is_free(port):
    with socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            sock.bind(("127.0.0.1", port))
            sock.listen()
        except OSError:
            return False
        return True

async def main(directory, address):
    replica = RaftReplica(directory, me="a", peers={"a": address}, sm=StateMachine())
    await replica.start()
    server, port = Server(ServiceRegistry()), int(address.split(":")[1])
    _, own_port = await server.start()
    peer = socket.create_connection(("127.0.0.1", port))
    while not replica._transport.endpoint.server.connections:
        await asyncio.sleep(0.01)
    to_parent, to_child = socket.socketpair()
    if os.fork():
        await server.stop()
        print("stopped server:", is_free(own_port), flush=True)
        os._exit(0)
    to_child.close()
    to_parent.recv(1)       # until the parent has died
    peer.settimeout(60)
    print("connection:", peer.recv(1), flush=True)
    while not is_free(port):
        pass
    print("free", flush=True)
    os._exit(0)

asyncio.run(main(*sys.argv[1:]))
"""


async def error_of_remote_call(replica):
    server = Server(ServiceRegistry([Service("t.S", {"Add": lambda request: replica.submit(b"x", timeout=0.2)})]))
    channel = Channel(*await server.start())
    with pytest.raises(RemoteError) as caught:
        await channel.call(Method("t.S", "Add"), b"", timeout_s=20)
    await channel.close()
    await server.stop()
    assert (type(caught.value), caught.value.code, caught.value.extensions) == (RemoteError, 1, {})
    return caught.value


@pytest.mark.simulated
@in_loop
async def test_a_remote_caller_can_tell_a_rejected_proposal_from_one_that_may_be_applied(tmp_path):
    async with Group(tmp_path) as group:
        leader = await group.leader()
        others = [name for name in group.names if name != leader.name]
        await group.level()
        rejected = await error_of_remote_call(group.replicas[others[0]])
        assert isinstance(rejected.original, NotLeader) and rejected.original.leader == leader.name
        assert not rejected.maybe_applied
        await asyncio.gather(*map(group.stop, others))
        unknown = await error_of_remote_call(leader)
        assert isinstance(unknown.original, Timeout) and unknown.maybe_applied


@pytest.mark.simulated
@pytest.mark.parametrize("is_down", [False, True], ids=["running", "down"])
@in_loop
async def test_a_removed_member_says_so_until_it_is_added_again(tmp_path, is_down, caplog):
    async with Group(tmp_path, wire=True) as group:
        leader = await group.leader()
        await group.level()
        name = next(name for name in group.names if name != leader.name)
        if is_down:
            await group.stop(name)
        await leader.change_config(remove=[name])
        gone = await group.start(name) if is_down else group.replicas[name]
        await until(lambda: gone.status().is_removed)
        await asyncio.sleep(5)
        assert caplog.text.count(f"{name} was removed from its group") == 1

        await leader.change_config(add={name: group.peers[name]})
        await until(lambda: not any(peer.promote for peer in leader.status().config.peers))
        assert not gone.status().is_removed
        with pytest.raises(RequestDenied, match=f"{name} is already a member of the group, at 127") as caught:
            await leader.change_config(add={name: group.peers[name]})
        assert caught.value.reason == "BAD_CONFIG"


@pytest.mark.simulated
@in_loop
async def test_members_without_a_leader_and_one_that_waits_to_join_are_not_removed(tmp_path):
    async with Group(tmp_path, "abcd", wire=True) as group:
        leader = await group.leader()
        joining = await group.start("e", join=True, peers={**group.peers, **free_addresses("e")})
        await asyncio.gather(*map(group.stop, [leader.name, next(name for name in "ab" if name != leader.name)]))
        await asyncio.sleep(10)
        assert joining.leader is None and not any(one.status().is_removed for one in group.replicas.values())


@pytest.mark.real_time
def test_a_forked_child_keeps_no_port_and_no_connection_of_its_parent(tmp_path):
    done = subprocess.run([sys.executable, "-c", FORKS, tmp_path, free_addresses("a")["a"]], capture_output=True,
                          text=True, timeout=120)
    assert done.stdout.splitlines() == ["stopped server: True", "connection: b''", "free"], done.stderr
