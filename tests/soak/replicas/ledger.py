"""The replicated state machine of the soak, and the program of one replica that has it.

As a program: ledger.py FOLDER NAME ADDRESSES-AS-JSON OPTIONS-AS-JSON, told what to do line by line
(replica_process.py).
"""
from __future__ import annotations

import asyncio
import base64
import gc
import json
import logging
import resource
import struct
import sys
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from support.replicas.replica_process import serve_lines

from consensus import RaftReplica, StateMachine
from consensus.raft.configuration import Config
from kudu_storage._native.wal import Operation

_HEAD = struct.Struct("<II")


class Ledger(StateMachine):
    """How often each number of each client was applied. apply() says how many operations there were before."""

    def __init__(self) -> None:
        self.counts: dict[int, bytearray] = {}
        self.total = 0

    def apply(self, op: Operation) -> int:
        assert op.payload is not None
        client, number = _HEAD.unpack_from(op.payload)
        counts = self.counts.setdefault(client, bytearray())
        if number >= len(counts):
            counts.extend(bytes(number + 1 - len(counts)))
        counts[number] += 1
        self.total += 1
        return self.total - 1

    def snapshot(self) -> bytes:
        return json.dumps([self.total, {client: base64.b64encode(counts).decode()
                                        for client, counts in self.counts.items()}]).encode()

    def restore(self, data: bytes) -> None:
        self.total, counts = json.loads(data)
        self.counts = {int(client): bytearray(base64.b64decode(text)) for client, text in counts.items()}


def _members(config: Config) -> dict[str, str]:
    return {peer.peer_id: peer.member_type.name for peer in config.peers}


class Member:
    """One replica, by the words of its lines."""

    def __init__(self, replica: RaftReplica, ledger: Ledger, value_bytes: int) -> None:
        self.replica = replica
        self.ledger = ledger
        self.filler = bytes(value_bytes)

    async def handle(self, line: dict[str, Any]) -> Any:
        return await getattr(self, "do_" + line["do"])(line)

    async def do_add(self, line: dict[str, Any]) -> int:
        payload = _HEAD.pack(line["client"], line["number"]) + self.filler
        before: int = await self.replica.propose(payload, timeout=line["timeout"])
        return before

    async def do_counts(self, _: dict[str, Any]) -> Any:
        return json.loads(self.ledger.snapshot())

    async def do_status(self, _: dict[str, Any]) -> dict[str, Any]:
        status = self.replica.status()
        config = status.pending_config or status.config
        return {"leads": self.replica.is_leader, "term": status.term, "applied": status.applied_index,
                "last": status.last.index, "members": _members(config), "pending": status.pending_config is not None,
                "text": str(status)}

    async def do_transfer(self, line: dict[str, Any]) -> None:
        await self.replica.transfer_leadership(line["to"], timeout=line["timeout"])

    async def do_step_down(self, line: dict[str, Any]) -> None:
        await self.replica.step_down(timeout=line["timeout"])

    async def do_remove(self, line: dict[str, Any]) -> None:
        await self.replica.change_config(remove=[line["name"]], timeout=line["timeout"])

    async def do_join(self, line: dict[str, Any]) -> None:
        await self.replica.change_config(add={line["name"]: line["address"]}, timeout=line["timeout"])

    async def do_memory(self, _: dict[str, Any]) -> dict[str, Any]:
        """Anonymous memory in KiB, and how many objects there are of the most frequent types."""
        gc.collect()
        kinds = Counter(type(each).__name__ for each in gc.get_objects())
        pages = Path("/proc/self/statm").read_text().split()
        anonymous = (int(pages[1]) - int(pages[2])) * resource.getpagesize() // 1024
        return {"kib": anonymous, "objects": sum(kinds.values()), "kinds": dict(kinds.most_common(60))}


async def serve(directory: str, name: str, peers: Mapping[str, str], options: dict[str, Any]) -> None:
    """Until the input ends. The addresses of the others may be those of cables (cables.py)."""
    ledger = Ledger()
    value_bytes = options.pop("value_bytes", 100)
    async with RaftReplica(directory, me=name, peers=peers, sm=ledger, **options) as replica:
        await serve_lines(Member(replica, ledger, value_bytes).handle)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(message)s")
    asyncio.run(serve(sys.argv[1], sys.argv[2], json.loads(sys.argv[3]), json.loads(sys.argv[4])))
