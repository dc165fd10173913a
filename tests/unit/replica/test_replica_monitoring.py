"""A replica's status and metrics, through its ASGI and WSGI applications."""
import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from wsgiref.util import setup_testing_defaults
from wsgiref.validate import validator

import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.replicas.replica_group import Group
from support.waiting import in_loop, until

import consensus

pytestmark = pytest.mark.simulated
GROUP = 'a "group"\\\n'


async def by_asgi(replica, path):
    async def send(message):
        sent.append(message)

    sent = []
    await consensus.asgi_app(replica)({"type": "http", "path": path}, None, send)
    return sent[0]["status"], sent[1]["body"].decode()


async def by_asgi_in_another_loop(replica, path):
    return await asyncio.to_thread(asyncio.run, by_asgi(replica, path))


async def by_wsgi(replica, path):
    def get():
        environment, statuses = {"PATH_INFO": path, "SCRIPT_NAME": "", "QUERY_STRING": ""}, []
        setup_testing_defaults(environment)
        body = validator(consensus.wsgi_app(replica))(environment, lambda status, headers: statuses.append(status))
        text = b"".join(body).decode()
        body.close()
        return int(statuses[0].split()[0]), text

    return await asyncio.to_thread(get)


@pytest.mark.parametrize("get", [by_asgi, by_asgi_in_another_loop, by_wsgi])
@in_loop
async def test_the_pages_show_the_replica_and_are_ready_only_with_a_leader(tmp_path, get):
    async with Group(tmp_path, group=GROUP) as group:
        leader = await group.leader()
        await leader.propose(b"x")
        await group.level()
        code, text = await get(leader, "/raft/status")
        status = json.loads(text)
        assert (code, status["role"], status["leader"], len(status["peers"])) == (200, "leader", leader.name, 2)

        code, text = await get(leader, "/metrics/")
        samples = {one.name: one for family in text_string_to_metric_families(text) for one in family.samples}
        assert code == 200 and samples["kudu_raft_is_leader"][1:3] == ({"group": GROUP, "member": leader.name}, 1)
        assert samples["kudu_raft_applied_index"].value == status["applied_index"] == 2
        assert samples["kudu_raft_peer_lag_operations"].value == 0
        assert (await get(leader, "/"))[0] == 404

        await asyncio.gather(*[group.stop(name) for name in group.names if name != leader.name])
        await until(lambda: leader.leader is None)
        assert (await get(leader, "/status"))[0] == 503
        assert (await get(group.make("z", peers={"z": ""}), "/metrics"))[0] == 503


@pytest.mark.parametrize("get", [by_asgi, by_asgi_in_another_loop, by_wsgi])
@in_loop
async def test_a_replica_is_live_during_a_slow_operation_and_until_it_fails(tmp_path, get):
    async def apply(_):
        await fails.wait()
        raise MemoryError

    async with Group(tmp_path, "a") as group:
        replica, fails = await group.leader(), asyncio.Event()
        replica.machine.apply = apply
        replica.submit(b"x").cancel()
        await until(lambda: replica.status().stalled_s)
        assert (await get(replica, "/status"))[0] == 503 and await get(replica, "/raft/live") == (200, "running\n")
        fails.set()
        await until(lambda: replica.failure)
        assert await get(replica, "/live") == (503, "failed\n")


@pytest.mark.parametrize("get", [by_asgi, by_wsgi])
@in_loop
async def test_a_replica_is_live_for_other_threads_while_apply_blocks_its_loop(tmp_path, get):
    async with Group(tmp_path, "a") as group:
        replica = await group.leader()
        with ThreadPoolExecutor(1) as server:
            replica.machine.apply = lambda _: server.submit(asyncio.run, get(replica, "/live")).result()
            assert await replica.propose(b"x") == (200, "running\n")
