"""The soak's network is closed to the outside, and its faults take effect."""
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from soak.namespaces.network import ISOLATED, SUBNET, Network, unavailable_because


def _use_a_network(directory: Path) -> None:
    network = Network(directory)
    host = network.add_host("server")
    receiver = socket.socket(type=socket.SOCK_DGRAM)
    receiver.bind(("0.0.0.0", 9))
    receiver.settimeout(60)

    def send(text: str) -> None:
        program = f"import socket; socket.socket(type=socket.SOCK_DGRAM).sendto(b'{text}', ('client', 9))"
        subprocess.run([*host.enter, sys.executable, "-IS", "-c", program], check=True)

    send("first")
    assert receiver.recv(99) == b"first"
    table = network.drop_packets(network.own_host, [host])
    send("lost")
    network.pass_packets(network.own_host, table)
    old_ip = host.ip
    network.give_new_ip(host)
    send("last")
    data, (sender, _) = receiver.recvfrom(99)
    assert data == b"last"
    assert old_ip != sender == socket.gethostbyname("server")
    for one in network.hosts:
        routes = subprocess.check_output([*one.enter, "ip", "-4", "route"], text=True)
        assert [line.split()[0] for line in routes.splitlines()] == [str(SUBNET)]


def test_packets_are_dropped_names_follow_addresses_and_no_route_leads_out(tmp_path: Path) -> None:
    if reason := unavailable_because():
        pytest.skip(reason)
    program = (f"import pathlib, sys; sys.path.append({str(Path(__file__).parents[2])!r})\n"
               "from soak.namespaces.test_network import _use_a_network; _use_a_network(pathlib.Path(sys.argv[1]))")
    subprocess.run([*ISOLATED, sys.executable, "-c", program, tmp_path], check=True)
