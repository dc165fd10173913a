"""The client's cache of tablet locations, against a stand-in for the master."""
import asyncio
import gc
from types import SimpleNamespace

import pytest
from support.virtual_time import run

from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.attempts import leads_no_more
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.tablets import Locations, TabletServer
from kudu_storage.errors import KuduTimedOut


def test_a_lookup_that_fails_after_its_callers_have_left_logs_nothing():
    async def call(method, request, deadline):
        await asyncio.sleep(10)
        raise deadline.expired(method)

    async def main():
        errors = []
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: errors.append(context["message"]))
        locations = Locations(SimpleNamespace(call=call))
        with pytest.raises(KuduTimedOut):
            await locations.map_of(SimpleNamespace(id="1", name="t"), Deadline(1))
        await asyncio.sleep(20)
        del locations
        gc.collect()
        assert errors == []

    run(main())


@pytest.mark.parametrize(("host", "is_abandoned"), [("old", False), ("new", True)])
def test_a_silent_leader_is_abandoned_when_the_master_has_another_address_for_it(host, is_abandoned):
    async def find_again(tablet, deadline):
        tablet.leader = TabletServer("1", Address(host, 7050))

    async def main():
        silent = TabletServer("1", Address("old", 7050))
        locations, tablet = SimpleNamespace(find_again=find_again), SimpleNamespace(leader=silent)
        assert await leads_no_more(locations, tablet, silent, Deadline(30)) is is_abandoned

    run(main())
