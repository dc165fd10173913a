"""Five roles, the policy that defines them, and the rows of roles.txt."""
import asyncio
import os
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple
from unittest import mock

from consensus.transport.addresses import split_address
from kudu_servers.local import LocalCluster
from kudu_storage.rpc import ConnectionOptions, Method, connect
from kudu_storage.rpc.options import this_user

ROLES = ("none", "reader", "writer", "owner", "admin")
POLICY = """
[groups]
readers = ["reader"]

[grants.read]
groups = ["readers"]
tables = ["db.*"]
actions = ["select"]
columns = ["*"]

[grants.write]
users = ["writer"]
tables = ["db.*"]
actions = ["insert", "update", "delete"]

[grants.create]
users = ["owner"]
tables = ["db.*"]
actions = ["create"]

[grants.own]
owner = true
tables = ["*"]
actions = ["all"]
"""


class Row(NamedTuple):
    roles: str
    place: str      # master, tserver or command
    text: str

    def __str__(self):
        return f"{self.place} {self.name}"

    @property
    def name(self):
        words = self.text.split()
        return " ".join(takewhile(str.isidentifier, words)) if self.place == "command" else words[0].partition("?")[0]


def role_rows():
    lines = Path(__file__).with_suffix(".txt").read_text().splitlines()
    rows = [Row(*line.split(maxsplit=2)) for line in lines if line and not line.startswith("#")]
    return [row._replace(place=place) for row in rows
            for place in (("master", "tserver") if row.place == "both" else (row.place,))]


def as_user(name):
    """Within this context, new clients and commands claim that name."""
    return mock.patch.dict(os.environ, KUDU_USER_NAME=name)


def send(address, user, service, method, message):
    async def run():
        connection = await connect(*split_address(address), ConnectionOptions(user))
        try:
            return bytes((await connection.call(Method(service, method), message, timeout_s=60)).message)
        finally:
            await connection.close()

    return asyncio.run(run())


def cluster_with_policy(path, tservers=1, *, flags=None, master_flags=None, tserver_flags=None, **options):
    return LocalCluster(tservers, flags={"superuser_acl": f"admin,{this_user()}", "rpc_authentication": "optional",
                                         **(flags or {})},
                        master_flags={"authz_policy_file": path, **(master_flags or {})},
                        tserver_flags={"heartbeat_interval_ms": 200, **(tserver_flags or {})}, **options)
