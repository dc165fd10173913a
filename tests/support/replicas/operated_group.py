"""A group of RaftReplicas over krpc, which a client and the `raft` commands operate."""
import asyncio

from support.commands import run_ours
from support.replicas.replica_group import Group, Register
from support.waiting import until_result

import consensus


class InMemory(Register):
    def __init__(self, path):
        super().__init__()

    def payloads(self):
        return [value.encode() for value in self.values]

    def state_hash(self):
        return ",".join(self.values)

    def query(self, payload):
        return len(self.values)


class Operated(Group):
    def __init__(self, directory, names="abc", kind=InMemory, **options):
        directory.mkdir(exist_ok=True)
        super().__init__(directory, names, wire=True, **{"admin": True, **options})
        self.kind = kind

    def make(self, name, **options):
        return super().make(name, **{"sm": self.kind(self.folder / f"{name}.db"), **options})

    def client(self, **options):
        return consensus.connect(self.peers, **options)

    async def command(self, name, *arguments):
        members = ",".join(f"{name}={address}" for name, address in self.peers.items())
        return await asyncio.to_thread(run_ours, "raft", name, members, *map(str, arguments))


async def healthy(client):
    return await until_result(client.astatus, lambda status: status.is_healthy)
