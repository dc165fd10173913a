"""Which replica may lead a tablet, and leadership transfers that fail."""
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.commands import run_ours
from support.servers.both_engines import wait_for_ksck
from support.servers.counters import create_counter, errors_of
from support.servers.raw_writes import RawWrite
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_storage.client.admin.single_server import CONSENSUS, SingleServer
from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError
from sim.cluster.local_cluster import Machines
from sim.cluster.workloads.raw_rpcs import Unserved


def response_to(client, server, method, request):
    """Send one consensus RPC. Returns None if it fails."""
    request.dest_uuid = server.uuid.encode()
    single = SingleServer(client.cluster.servers, parse_addresses(server.address)[0], 5)
    try:
        return client.run(single.call(CONSENSUS, method, request))
    except ClusterError:
        return None


@pytest.mark.slow
def test_a_longer_log_of_an_older_term_does_not_win_an_election(cluster, client):
    table = create_counter(client)
    writes = [RawWrite(table, table.new_insert({"id": key})) for key in range(10, 20)]
    deposed = cluster.leader(table)
    cluster.partition(deposed)
    with ThreadPoolExecutor(len(writes)) as pool:
        attempts = [pool.submit(write.send, deposed.address) for write in writes]
    assert all(isinstance(attempt.exception(), Unserved) for attempt in attempts)
    cluster.kill(deposed)
    table.insert({"id": 1})
    cluster.kill_leader(table)
    cluster.heal()
    cluster.restart(deposed, wait=False)
    assert not errors_of(table, table.new_insert({"id": 2}))
    assert sorted(row["id"] for row in table.to_dicts()) == [0, 1, 2]


@pytest.mark.slow
def test_a_leader_takes_writes_again_after_a_transfer_to_a_dead_peer(cluster, client):
    table = create_counter(client)
    [token], leader = table.scan_token_builder().build(), cluster.leader(table)
    successor = next(server for server in cluster.tservers if server is not leader)
    cluster.kill(successor)
    table.insert({"id": 1})
    run_ours("tablet", "leader_step_down", cluster.master_addresses, token.tablet().id(),
             f"--new_leader_uuid={successor.uuid}")
    assert not errors_of(table, table.new_insert({"id": 2}))


@pytest.mark.slow
def test_a_deposed_leader_forgets_the_config_change_that_it_could_not_commit(cluster, client):
    table = create_counter(client)
    [token], deposed = table.scan_token_builder().build(), cluster.leader(table)
    follower = next(server for server in cluster.tservers if server is not deposed)
    cluster.partition(deposed)
    request = pb.ChangeConfigRequestPB(tablet_id=token.tablet().id().encode(), type="REMOVE_PEER",
                                       server={"permanent_uuid": follower.uuid.encode()})
    assert response_to(client, deposed, "ChangeConfig", request) is None
    table.insert({"id": 1})
    cluster.heal()
    wait_for_ksck(cluster, "--checksum_scan")
    [tablet] = response_to(client, deposed, "GetConsensusState", pb.GetConsensusStateRequestPB()).tablets
    assert tablet.cstate.committed_config.opid_index == -1


@pytest.mark.slow
def test_a_restarted_replica_does_not_vote_twice_in_a_term(cluster, client):
    def votes_for(candidate):
        request = pb.VoteRequestPB(tablet_id=token.tablet().id().encode(), candidate_uuid=candidate.uuid.encode(),
                                   candidate_term=50, candidate_status={"last_received": {"term": 49, "index": 100}},
                                   ignore_live_leader=True)
        return wait_until(lambda: response_to(client, voter, "RequestConsensusVote", request), "a vote").vote_granted

    [token], (voter, first, second) = create_counter(client).scan_token_builder().build(), cluster.tservers
    wait_for_ksck(cluster)
    cluster.kill(first, second)
    assert votes_for(first)
    cluster.kill(voter)
    cluster.restart(voter, wait=False)
    assert not votes_for(second)
    assert votes_for(first)


@pytest.mark.slow
@pytest.mark.parametrize("call", ["write", "lookup"])
def test_a_deposed_leader_does_not_make_a_new_column_an_error(cluster, client, call):
    async def tablets_of(table):
        return (await client.cluster.locations.map_of(table.info, Deadline(30))).tablets

    deposed = cluster.leader(create_counter(client))
    for other in (*cluster.masters, *cluster.tservers):
        if other is not deposed:
            Machines.current.world.cut(other.host, deposed.host)
    cluster.pause(deposed)
    with kudu.connect(cluster.master_addresses) as operator:
        operator.table("counter").upsert({"id": 0})     # This waits for the new leader.
        alterer = operator.new_table_alterer(operator.table("counter"))
        alterer.add_column("added", kudu.int64)
        alterer.alter()
    table = client.table("counter")
    [tablet] = client.run(tablets_of(table))
    tablet.leader = next(server for server in tablet.replicas if server.uuid == deposed.uuid)
    cluster.resume(deposed)
    if call == "write":
        table.upsert({"id": 0, "added": 1})
    assert table.get(0)["added"] == (1 if call == "write" else None)
