"""A SQLite database of accounts on three machines. docs/replica_operations.md shows how to operate it.

    python replicated_sqlite.py a a=127.0.0.1:9001,b=127.0.0.1:9002,c=127.0.0.1:9003       # likewise b and c
    python replicated_sqlite.py d a=127.0.0.1:9001,d=127.0.0.1:9004 --join                 # one that is added later
"""
import asyncio
import hashlib
import json
import os
import sqlite3
import sys
from contextlib import closing
from typing import Any

import consensus

SCHEMA = "create table if not exists accounts (name text primary key, balance integer check (balance >= 0))"
# Each operation has the code version that introduced it. Its SQL must not use the time or random numbers.
OPERATIONS = {
    "open": (1, "insert into accounts values (?1, 0) returning balance"),
    "add": (1, "update accounts set balance = balance + ?2 where name = ?1 returning balance"),
}


class Accounts:
    """The application. An operation is a JSON list, such as ["add", "Ada", 5]."""

    db: sqlite3.Connection
    code_version = max(version for version, _ in OPERATIONS.values())

    def version_needed(self, payload: bytes) -> int:
        return OPERATIONS.get(json.loads(payload)[0], (self.code_version + 1, ""))[0]

    def execute(self, name: str, *arguments: Any) -> list[Any]:
        return self.db.execute(OPERATIONS[name][1], arguments).fetchall()

    def query(self, payload: bytes) -> dict[str, int]:
        return dict(self.db.execute("select name, balance from accounts order by name"))


class Replicated(Accounts, consensus.DiskStateMachine):
    def __init__(self, path: str) -> None:
        self.db = sqlite3.connect(path, check_same_thread=False)
        self.db.executescript(f"pragma journal_mode = wal; {SCHEMA}; create table if not exists raft as select 0 as i")

    def apply(self, op: Any) -> list[Any]:
        with self.db:       # The change and its index are one transaction, which an error rolls back.
            self.db.execute("update raft set i = ?", [op.index])
            return self.execute(*json.loads(op.payload))

    def applied_index(self) -> int:
        return int(self.db.execute("select i from raft").fetchone()[0])

    def save(self, directory: str, view: None) -> None:
        with closing(sqlite3.connect(f"{directory}/db")) as copy:
            self.db.backup(copy)

    def load(self, directory: str) -> None:
        with closing(sqlite3.connect(f"file:{directory}/db?immutable=1", uri=True)) as copy:
            copy.backup(self.db)

    def state_hash(self) -> bytes:
        return hashlib.sha256("\n".join(self.db.iterdump()).encode()).digest()


if __name__ == "__main__":
    me, peers = sys.argv[1], dict(member.split("=") for member in sys.argv[2].split(","))
    os.makedirs(f"data/{me}", exist_ok=True)
    asyncio.run(consensus.RaftReplica(f"data/{me}/raft", me=me, peers=peers, sm=Replicated(f"data/{me}/accounts.db"),
                                      join="--join" in sys.argv, admin=True).serve_forever())
