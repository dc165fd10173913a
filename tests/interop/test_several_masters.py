"""Clusters with three masters: any of them may be asked, one leads, and leaders die."""
import json
from collections.abc import Iterator

import pytest
from support.commands import Ended, run_ours
from support.ports import reserve_address
from support.real_kudu.oracle import KuduBinaries, Server, wait_healthy
from support.waiting import wait_until


@pytest.fixture(scope="module")
def masters(kudu: KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Server]]:
    addresses = [reserve_address() for _ in range(3)]
    directory = tmp_path_factory.mktemp("masters")
    servers = [Server(kudu, "kudu-master", directory / str(number), [f"--master_addresses={','.join(addresses)}"])
               for number in range(3)]
    try:
        for server, address in zip(servers, addresses, strict=True):
            server.address = address
            server.start(wait_ready=False)
        for server in servers:
            server.wait_ready()
        wait_healthy(kudu, named(servers))
        yield servers
    finally:
        for server in servers:
            server.kill()


def named(servers: list[Server]) -> str:
    return ",".join(str(server.address) for server in servers)


def roles(masters: list[Server]) -> dict[str, str]:
    """By address, of those that respond."""
    reported = run_ours("master", "list", named(masters), "-columns=rpc-addresses,role", "-format=json")
    return {row["rpc-addresses"]: row["role"] for row in json.loads(reported.stdout or "[]")}


def test_a_master_that_does_not_lead_says_who_is_missing(kudu: KuduBinaries, masters: list[Server]) -> None:
    follower = next(address for address, role in roles(masters).items() if role == "FOLLOWER")
    theirs = kudu.run("table", "list", follower)
    ours = run_ours("table", "list", follower)
    assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout) == (1, "")
    for done in (theirs, ours):
        assert done.stderr.startswith("Configuration error: ") and "expects 3 master(s)" in done.stderr
    assert f"try: all of them: {named(masters)}" in ours.stderr


def test_commands_go_on_when_the_leader_dies(kudu: KuduBinaries, masters: list[Server]) -> None:
    leader = next(server for server in masters if roles(masters)[str(server.address)] == "LEADER")
    assert run_ours("cluster", "ksck", named(masters)).returncode == 0
    leader.kill()
    try:
        assert run_ours("table", "list", named(masters)) == Ended(0, "", "")
        found = roles(masters)
        assert leader.address not in found and sorted(found.values()) == ["FOLLOWER", "LEADER"]
        checked = run_ours("cluster", "ksck", named(masters))
        assert checked.returncode == 1 and f"Error from {leader.address}: Network error" in checked.stdout
    finally:
        leader.start()
    wait_until(lambda: run_ours("cluster", "ksck", named(masters)).returncode == 0, "all masters")
