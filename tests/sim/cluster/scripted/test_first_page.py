"""The master's first page beside ksck."""
import json
import time

import pytest
from support.commands import run_ours
from support.servers.web_pages import MARKUP
from support.waiting import wait_until

from kudu_servers.local.tables import create_table


def add_tables(cluster):
    with cluster.connect() as client:
        create_table(client, MARKUP, {"id": "int64 key"}, buckets=2, replicas=min(3, len(cluster.tservers)))
        create_table(client, "single", {"id": "int64 key"}, replicas=1)


def page_once_it_agrees_with_ksck(cluster, state):
    """Wait until the page has this state, and finds the same servers and tables unhealthy as ksck, in the same way."""
    def agreed():
        page = json.loads(cluster.masters[0].page("?format=json"))
        if page["health"]["state"] != state:
            return None
        done = run_ours("cluster", "ksck", cluster.master_addresses, "--ksck_format=json_compact")
        report = json.loads(done.stdout)
        found = {(one["address"], one["health"]) for one in report.get("tserver_summaries", ())} | {
            (one["name"], one["health"]) for one in report.get("table_summaries", ())}
        shown = {(row["name"], row["health"]) for row in page["trouble"]}
        is_same = shown == {pair for pair in found if pair[1] != "HEALTHY"}
        return page if is_same and (done.returncode == 0) == (state == "HEALTHY") else None

    return wait_until(agreed, f"the first page to say {state} and agree with ksck")


@pytest.mark.slow
def test_the_first_page_agrees_with_ksck_while_servers_die_and_return(cluster):
    add_tables(cluster)
    master, holder = cluster.masters[0], cluster.leader("single")
    first, second = (server for server in cluster.tservers if server is not holder)
    health = page_once_it_agrees_with_ksck(cluster, "HEALTHY")["health"]
    assert health["since_at"] is None
    assert health["summary"] == "All servers respond, and every tablet has all its replicas."

    cluster.kill(first)
    server, table = page_once_it_agrees_with_ksck(cluster, "DEGRADED")["trouble"]
    assert (server["name"], table["name"], table["health"]) == (first.address, MARKUP, "UNDER_REPLICATED")
    assert first.address in table["error"] and table["since_at"] == server["since_at"] <= time.time()
    assert first.uuid in master.page(server["link"]) and "LOST" in master.page(table["link"])

    cluster.kill(second)
    page = page_once_it_agrees_with_ksck(cluster, "UNAVAILABLE")
    since = {row["name"]: row["since_at"] for row in page["trouble"]}
    # These are the last heartbeats, which may be in either order if both servers died within one interval.
    earlier, later = sorted((since[first.address], since[second.address]))
    assert page["health"]["since_at"] == since[MARKUP] == later > earlier

    cluster.restart(first, second)
    page_once_it_agrees_with_ksck(cluster, "HEALTHY")
