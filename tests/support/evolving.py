"""The places in which releases of a program open one table for today's schema."""
import contextlib
import re
from itertools import count

import pytest
from support.real_kudu.oracle import MiniCluster, require_kudu

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_storage import Tablet, schema_of

_NUMBERS = count()


class Place:
    is_kudu = False     # Its servers have neither conditional writes nor atomic batches.

    def expect(self, **values):
        return None if self.is_kudu else values

    def alter_as_advised(self, error):
        alterer = self.alterer()
        eval("alterer." + re.search(r"(alter_column\(.*\)) with the table's alterer", error.advice)[1])
        alterer.alter()


class SharedPlace(Place):
    """Each start is another user of a shared tablet, so earlier releases keep running."""

    def __init__(self, path, stack):
        self.path, self.stack = path, stack

    def start(self, cls, key="id", **arguments):
        return self.open(create=schema_of(cls, key, **arguments), evolve=True)

    def open(self, **arguments):
        return self.stack.enter_context(Tablet.open(self.path, shared=True, durability="os", **arguments))

    def alterer(self):
        return self.open().new_table_alterer()


class ClusterPlace(Place):
    def __init__(self, client):
        self.client, self.name = client, f"table {next(_NUMBERS)}"

    def start(self, cls, key="id", **arguments):
        return self.client.evolve_table(self.name, schema_of(cls, key, **arguments), one_tablet(), n_replicas=1)

    def open(self, create=None):
        if create is not None:
            self.client.create_table(self.name, create, one_tablet(), n_replicas=1)
        return self.client.table(self.name)

    def alterer(self):
        return self.client.new_table_alterer(self.open())


def one_tablet():
    return kudu.Partitioning().set_range_partition_columns([])


@pytest.fixture(scope="module", params=["tablet", "cluster",
                                        pytest.param("kudu", marks=[pytest.mark.interop, pytest.mark.real_time])])
def cluster_client(request, tmp_path_factory):
    """It is None for a tablet."""
    with contextlib.ExitStack() as stack:
        if request.param == "cluster":
            yield stack.enter_context(stack.enter_context(LocalCluster(1)).connect())
        elif request.param == "kudu":
            cluster = stack.enter_context(MiniCluster(require_kudu(), tmp_path_factory.mktemp("kudu"), tservers=1))
            yield stack.enter_context(kudu.connect(cluster.master_address))
        else:
            yield None


@pytest.fixture
def place(request, cluster_client, tmp_path):
    if cluster_client is None:
        with contextlib.ExitStack() as stack:
            yield SharedPlace(tmp_path, stack)
    else:
        found = ClusterPlace(cluster_client)
        found.is_kudu = request.node.get_closest_marker("interop") is not None
        yield found
        if cluster_client.table_exists(found.name):
            cluster_client.delete_table(found.name)
