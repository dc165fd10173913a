"""A lock service of three members, which keeps working when one of them fails. docs/web_servers.md explains it.

    MEMBER=a uvicorn lock_service:app --port 8001       # likewise b on port 8002, and c on port 8003
    curl -X PUT localhost:8001/locks/printer/ada        # acquire
    curl localhost:8002/locks/printer
    curl -X DELETE localhost:8003/locks/printer/ada     # release
"""
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

import consensus

ME = os.environ["MEMBER"]
PEERS = json.loads(os.environ.get("PEERS", '{"a": "127.0.0.1:9001", "b": "127.0.0.1:9002", "c": "127.0.0.1:9003"}'))

Lock = dict[str, Any]
FREE: Lock = {"owner": None, "token": None}


class Conflict(Exception):
    """The lock's state does not allow the request."""

    def __init__(self, lock: Lock) -> None:
        self.lock = lock


class Locks(consensus.StateMachine):
    """The locks that are held, by name. Every member applies the same requests in the same order."""

    def __init__(self) -> None:
        self.held: dict[str, Lock] = {}

    def apply(self, op: Any) -> Lock:
        action, name, owner = json.loads(op.payload)
        lock = self.held.get(name, FREE)
        if action == "acquire" and lock["owner"] is None:
            # The index is a fencing token. To outlast a restore or a recovery, use the pair of op.term and op.index.
            self.held[name] = {"owner": owner, "token": op.index}
        elif action == "release" and lock["owner"] == owner:
            del self.held[name]
        else:
            raise Conflict(lock)
        return self.held.get(name, FREE)

    def query(self, payload: bytes) -> Lock:
        return self.held.get(payload.decode(), FREE)

    def snapshot(self) -> bytes:
        return json.dumps(self.held).encode()

    def restore(self, data: bytes) -> None:
        self.held = json.loads(data)


replica = consensus.RaftReplica(f"data/{ME}", me=ME, peers=PEERS, sm=Locks())
group = consensus.connect(PEERS)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with replica, group:
        yield


app = FastAPI(lifespan=lifespan)
app.mount("/raft", consensus.asgi_app(replica))


@app.put("/locks/{name}/{owner}")
async def acquire(name: str, owner: str) -> Lock:
    return await group.apropose(json.dumps(["acquire", name, owner]).encode())


@app.delete("/locks/{name}/{owner}")
async def release(name: str, owner: str) -> Lock:
    return await group.apropose(json.dumps(["release", name, owner]).encode())


@app.get("/locks/{name}")
async def show(name: str) -> Lock:
    return await group.aquery(name.encode())


@app.exception_handler(Conflict)
async def conflict(request: Request, error: Conflict) -> JSONResponse:
    return JSONResponse(error.lock, status_code=409)


@app.exception_handler(consensus.Timeout)
async def unavailable(request: Request, error: consensus.Timeout) -> JSONResponse:
    return JSONResponse({"maybe_applied": error.maybe_applied}, status_code=503)
