"""A master's pages and metrics, of a cluster in this process."""
import asyncio
import json
import ssl
import urllib.request
from contextlib import AsyncExitStack

import pytest
from support.ports import reserve_address
from support.servers.web_pages import (
    MARKUP,
    MARKUP_SHOWN,
    Document,
    crawl,
    fetch,
    json_at,
    samples_at,
    text_at,
    value_of,
)
from support.waiting import in_loop, until_result

import kudu_storage.client as kudu
from kudu_servers.master import Master
from kudu_servers.tserver.server import TabletServer
from kudu_storage.client import aio

ANY_PORT = "--rpc_bind_addresses=127.0.0.1:0"


async def create_table(master):
    builder = kudu.schema_builder()
    builder.add_column(MARKUP, kudu.int64, nullable=False)
    builder.add_column("value", kudu.string, default="a secret")
    builder.set_primary_keys([MARKUP])
    async with aio.connect(master.address) as client:
        await client.create_table(MARKUP, builder.build(), kudu.Partitioning().add_hash_partitions(MARKUP, 2),
                                  n_replicas=3, owner=MARKUP, comment=MARKUP)


@pytest.mark.real_time
@in_loop
async def test_tables_link_to_their_leaders_and_their_health_follows_the_servers(tmp_path):
    async with AsyncExitStack() as stack:
        master = await stack.enter_async_context(Master(ANY_PORT, fs_wal_dir=tmp_path / "m"))
        servers = [await stack.enter_async_context(TabletServer(
            ANY_PORT, fs_wal_dir=tmp_path / name, tserver_master_addrs=master.address, heartbeat_interval_ms=50,
            follower_unavailable_considered_failed_sec=1)) for name in "abc"]
        await asyncio.gather(*(server.ready() for server in servers))
        await create_table(master)

        pages = await crawl(master.pages_url)
        assert not [path for path, text in pages.items() if "a secret" in text]
        (table,) = json.loads(pages["tables?format=json"])["tables"]
        assert (table["table_name"], table["tablets"]) == (MARKUP, 2)
        assert Document(pages[f"table?id={table['table_id']}"]).texts.count(MARKUP_SHOWN) == 4
        await until_result(lambda: json_at(master, "tablet-servers"), lambda page: {
            (row["url"], row["replicas"]) for row in page["tablet_servers"]} == {(one.pages_url, 2) for one in servers})
        page = await until_result(lambda: json_at(master, f"table?id={table['table_id']}"),
                                  lambda page: page["table"]["health"] == "HEALTHY")
        for tablet in page["tablets"]:
            assert sorted(replica["role"] for replica in tablet["replicas"]) == ["FOLLOWER", "FOLLOWER", "LEADER"]
            assert tablet["tablet"] in await text_at(tablet["leader_url"])
        assert (await fetch(master.pages_url + "table?id=%ff"))[0] == 404
        assert value_of(await samples_at(master), "kudu_tablet_live_rows") >= 3        # the table and its tablets
        # The first request has the keys made, and waits only so long for them.
        _, pem, _ = await until_result(lambda: fetch(master.pages_url + "ipki-ca-cert"), lambda got: got[0] != 503)
        assert ssl.create_default_context(cadata=pem).get_ca_certs()
        with await asyncio.to_thread(urllib.request.urlopen, master.pages_url + "ipki-ca-cert-der") as response:
            assert response.read() == ssl.PEM_cert_to_DER_cert(pem)

        async def until_both_are(health, live_count):
            await until_result(lambda: samples_at(master, "types=table,master"), lambda samples: (
                value_of(samples, f"kudu_table_{health}", table_name=MARKUP),
                value_of(samples, "kudu_master_live_tablet_servers")) == (2, live_count))

        await servers.pop().stop()
        await until_both_are("under_replicated", 3)     # by the leaders' reports alone
        await servers.pop().stop()
        master.flags.change("tserver_unresponsive_timeout_ms", "500")
        await until_both_are("unavailable", 1)
        assert (await text_at(f"{master.pages_url}table?id={table['table_id']}")).count("LOST") >= 4


@pytest.mark.slow
@in_loop
async def test_a_master_that_does_not_lead_says_so_and_links_to_the_others(tmp_path):
    addresses = [reserve_address() for _ in range(2)]
    first, second = (Master(fs_wal_dir=tmp_path / str(at), rpc_bind_addresses=address, master_addresses=addresses)
                     for at, address in enumerate(addresses))
    async with first:
        assert not (await json_at(first, ""))["cluster"]["leads"]
        assert (await json_at(first, "masters"))["masters"][1]["error"]
        assert value_of(await samples_at(first), "kudu_master_leads") == 0
        status, text, _ = await fetch(first.pages_url + "tables")
        assert status == 503 and "only the leader master" in text
        async with second:
            page = await until_result(lambda: json_at(first, "masters"),
                                      lambda it: {row["role"] for row in it["masters"]} == {"LEADER", "FOLLOWER"})
            assert {row["url"] for row in page["masters"]} == {first.pages_url, second.pages_url}
