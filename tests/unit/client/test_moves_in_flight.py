"""Which tablets the rebalancer waits for, when the master's view of them is out of date."""
from types import SimpleNamespace

import pytest

from kudu_storage.client.admin.health import ServerHealth, TabletHealth, TabletReport
from kudu_storage.client.admin.rebalancer import _changing
from kudu_storage.client.admin.rebalancing.machines import Machines
from kudu_storage.common.protos import pb


def report(listed, leader, members, down=""):
    """Servers are letters. The master has `listed` and `leader`; a capital member is marked for replacement."""
    state = pb.ConsensusStatePB(committed_config={"peers": [
        {"permanent_uuid": one.lower().encode(), "attrs": {"replace": one.isupper()}} for one in members]})
    running = set(members.lower()) - set(down)
    servers = {uuid: SimpleNamespace(health=ServerHealth.HEALTHY, consensus={"t": state} if uuid in running else {})
               for uuid in "abcd"}
    replicas = tuple(SimpleNamespace(uuid=uuid, is_voter=True, is_running=uuid in running) for uuid in listed)
    tablet = TabletReport("t", "T", "table", TabletHealth.HEALTHY, "", SimpleNamespace(leader=leader, voters=listed),
                          replicas, b"")
    survey = SimpleNamespace(tablet_servers=servers, states={}, machines=lambda: Machines({}))
    return SimpleNamespace(survey=survey, tablets=[tablet],
                           tables=[SimpleNamespace(id="T", num_replicas=3)], system_tables=[])


@pytest.mark.parametrize(("seen", "is_in_flight"), [
    (report("bcd", "b", "bcd"), False),
    (report("bcd", None, "bcd"), False),
    (report("abcd", "b", "bcd"), True),             # the master has not learned of the eviction
    (report("abcd", "a", "bcd"), True),             # nor of the new leader
    (report("abcd", None, "Abcd"), True),           # the source has stepped down
    (report("abcd", None, "Abcd", down="bc"), False)])
def test_a_move_is_in_flight_during_an_election_and_until_the_master_knows_its_end(seen, is_in_flight):
    assert bool(_changing(seen)) == is_in_flight
