"""A key-value service whose copies replicate their table among themselves. docs/web_servers.md explains it.

    uvicorn node_service:app --workers 4                # one copy by itself
    curl -X PUT localhost:8000/values/color --json '{"value": "red"}'
    curl -X PUT localhost:8000/values/color --json '{"value": "blue", "expect": "red"}'
    curl localhost:8000/values/color
    curl 'localhost:8000/values/color?consistency=local'

For a group, give each copy these variables:

    NODE_NAME=a
    NODE_PEERS='{"a": "host1:7050", "b": "host2:7050", "c": "host3:7050"}'
    NODE_TLS='{"certificate": "db-a.pem", "key": "db-a.key", "ca": "ca.pem", "members": "db-*"}'
"""
import asyncio
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import asdict
from typing import Annotated, Any, Literal

from fastapi import Depends, FastAPI, HTTPException, Path, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, Field

from kudu_servers import AsyncNodeTable, Node
from kudu_storage import Tls, errors, schema_of

NAME = os.environ.get("NODE_NAME", "local")
DIRECTORY = os.environ.get("NODE_DIRECTORY", f"data/{NAME}")
PEERS = json.loads(os.environ.get("NODE_PEERS", "{}"))
TLS = Tls(**json.loads(os.environ["NODE_TLS"])) if "NODE_TLS" in os.environ else None
SCHEMA = schema_of({"key": "string key", "value": "string"})
TIMEOUT_S = 5.0


class Change(BaseModel):
    value: str = Field(max_length=10_000)
    expect: str | None = Field(default=None, max_length=10_000)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, Any]]:
    # Every worker opens the node. One of them serves it, and another takes over when that one ends.
    async with Node.open(DIRECTORY, me=NAME, peers=PEERS, tls=TLS) as node:
        # Opening a table waits for a majority. Meanwhile the worker should respond to /readyz and to Ctrl-C.
        opening = asyncio.create_task(node.async_table("values", create=SCHEMA))
        yield {"node": node, "opening": opening}
        opening.cancel()


async def opened_table(request: Request) -> AsyncNodeTable:
    return await asyncio.wait_for(asyncio.shield(request.state.opening), TIMEOUT_S)


Key = Annotated[str, Path(max_length=200)]
Table = Annotated[AsyncNodeTable, Depends(opened_table)]
app = FastAPI(lifespan=lifespan)


@app.put("/values/{key}")
async def write(key: Key, change: Change, table: Table) -> dict[str, str]:
    """Respond once a majority of the copies has synced the value. With `expect`, it is a compare-and-swap."""
    row = {"key": key, "value": change.value}
    if change.expect is None:
        await table.upsert(row, timeout=TIMEOUT_S)
    else:
        await table.update(row, expect={"value": change.expect}, timeout=TIMEOUT_S)
    return {"value": change.value}


@app.get("/values/{key}")
async def read(key: Key, table: Table,
               consistency: Literal["linearizable", "local"] = "linearizable") -> dict[str, str]:
    """A local read may lag, but needs no other copy."""
    if (row := await table.get(key, consistency=consistency, timeout=TIMEOUT_S)) is None:
        raise HTTPException(404)
    return {"value": row["value"]}


@app.get("/readyz")
async def ready(request: Request) -> JSONResponse:
    """Once this responds with 200, a rollout may stop the next copy."""
    status = await request.state.node.async_status()
    return JSONResponse(asdict(status), 200 if status.is_ready and request.state.opening.done() else 503)


@app.exception_handler(errors.ConditionFailed)
async def conflict(request: Request, error: errors.ConditionFailed) -> JSONResponse:
    return JSONResponse(error.current, 409)


@app.exception_handler(errors.RowNotFound)
async def missing(request: Request, error: errors.RowNotFound) -> JSONResponse:
    return JSONResponse({"detail": "Not Found"}, 404)


@app.exception_handler(TimeoutError)
async def unavailable(request: Request, error: TimeoutError) -> JSONResponse:
    return JSONResponse({"detail": "No majority has responded in time. A write may still take effect."}, 503)
