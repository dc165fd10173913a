"""Groups of nodes in this process."""
import re
import shlex
import shutil

import pytest
from support.commands import succeeds
from support.ports import reserve_node_address
from support.waiting import WAIT_S, wait_until

from kudu_servers import Node
from kudu_storage import schema_of

SCHEMA = schema_of({"id": "int64 key", "value": "string"})


class Nodes(dict):
    """The running nodes by name. Each name keeps its directory and its address."""

    def __init__(self, directory):
        self.directory, self.addresses = directory, {}

    def peers(self, names):
        for name in names:
            if name not in self.addresses:
                self.addresses[name] = reserve_node_address()
        return {name: self.addresses[name] for name in names}

    def start(self, name, peers="abc", **arguments):
        self[name] = Node.open(self.directory / name, me=name, peers=self.peers(peers), **arguments)
        return self[name]

    def found(self, names="abc", rows=3, **arguments):
        """Start a group, and return its table `t`, of which all nodes have these rows."""
        for name in names:
            self.start(name, names, **arguments)
        table = self[names[0]].table("t", create=SCHEMA, timeout=WAIT_S)
        table.upsert_many([(key, "first") for key in range(rows)])
        self.settle()
        return table

    def stop(self, *names):
        for name in names:
            self.pop(name).close()

    def wipe(self, *names):
        self.stop(*self.keys() & names)
        for name in names:
            shutil.rmtree(self.directory / name)

    def settle(self):
        for node in self.values():
            node.ready(WAIT_S)

    def keys_on(self, name, count=100):
        """The keys that this node's own replica has."""
        self[name].ready(WAIT_S)
        rows = self[name].table("t")._local.get_many(None, list(range(count)))
        return [row["id"] for row in rows if row is not None]

    def healthy_status(self, name):
        return wait_until(lambda: not (status := self[name].status()).problems and status, "a healthy group")

    def problem(self, name, text):
        """Wait for a problem that contains this text."""
        return wait_until(lambda: next((one for one in self[name].status().problems if text in one), None), text)


@pytest.fixture
def nodes(tmp_path):
    group = Nodes(tmp_path)
    yield group
    group.stop(*group)


def run_as_printed(text):
    """Run the one command in a message, and return its output."""
    (command,) = re.findall(r"`kudu-storage ([^`]+)`", text)
    return succeeds(*shlex.split(command))
