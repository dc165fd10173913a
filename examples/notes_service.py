"""A FastAPI service whose pydantic models are the rows of a table, embedded or in a cluster. See docs/web_servers.md.

    uvicorn notes_service:app --workers 4
"""
import datetime
import enum
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Annotated
from uuid import UUID, uuid4

from fastapi import FastAPI, HTTPException, Query, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, Field

from kudu_storage import AsyncTableProtocol, AsyncTablet, errors, schema_of
from kudu_storage.client import Partitioning, aio


class State(enum.Enum):
    OPEN = "open"
    DONE = "done"


class Author(BaseModel):
    name: str
    email: str | None = None


class Note(BaseModel):
    """A later release may add a field with a default, which the notes that are already stored get too."""

    id: UUID = Field(default_factory=uuid4)
    text: str = ""
    author: Author | None = None
    state: State = State.OPEN
    tags: list[str] = []
    due: datetime.datetime | None = None


class Page(BaseModel):
    notes: list[Note]
    next: str | None


SCHEMA = schema_of(Note, primary_key="id")
notes: AsyncTableProtocol


@asynccontextmanager
async def embedded(path: str) -> AsyncGenerator[AsyncTableProtocol]:
    async with AsyncTablet.open(path, create=SCHEMA, evolve=True, shared=True) as table:
        yield table


@asynccontextmanager
async def in_cluster(masters: str) -> AsyncGenerator[AsyncTableProtocol]:
    async with aio.connect(masters) as client:
        yield await client.evolve_table("notes", SCHEMA, Partitioning().add_hash_partitions("id", 4))


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    global notes
    async with embedded("data/notes") as notes:         # or in_cluster("127.0.0.1:7051")
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/notes")
async def store(new: list[Note]) -> list[Note]:
    await notes.upsert_many(new, timeout="10s")
    return new


@app.get("/notes")
async def page(after: str | None = None, limit: Annotated[int, Query(ge=1, le=1000)] = 100) -> Page:
    scanner = notes.scan(limit=limit).ordered()
    found = await (scanner if after is None else scanner.resume(after)).to_objects(Note)
    return Page(notes=found, next=scanner.position if len(found) == limit else None)


@app.get("/notes/{note_id}")
async def read(note_id: UUID) -> Note:
    if (note := await notes.get_object(Note, note_id)) is None:
        raise HTTPException(404)
    return note


@app.patch("/notes/{note_id}")
async def change(note_id: UUID, changes: Note) -> Note:
    changes.id = note_id
    await notes.update(changes, timeout="10s")      # It writes only the fields that the request has.
    return await read(note_id)


@app.exception_handler(errors.InvalidArgument)
@app.exception_handler(errors.KuduInvalidArgument)
@app.exception_handler(errors.RowError)
async def refused(request: Request, error: Exception) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, 404 if isinstance(error, errors.RowNotFound) else 400)
