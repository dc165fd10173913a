"""A table of metrics that all workers of uvicorn write and query. docs/web_servers.md explains it.

    uvicorn metrics_table:app --workers 4
    curl localhost:8000/metrics/load --json '[{"time": 0, "value": 1}, {"time": 30, "value": 2}]'
    curl 'localhost:8000/metrics/load?step=60'
"""
from typing import Annotated

import duckdb
from fastapi import FastAPI, Path, Query, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, Field

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import MemoryBackpressure, RowErrors

TIME_END = 2**40

Name = Annotated[str, Path(max_length=200)]
Seconds = Annotated[int, Field(ge=0, le=TIME_END)]


class Sample(BaseModel):
    time: Seconds
    value: Annotated[float, Field(ge=-1e100, le=1e100)]


builder = kudu.schema_builder()
builder.add_column("name", kudu.string, nullable=False)
builder.add_column("time", kudu.int64, nullable=False)
builder.add_column("value", kudu.double, nullable=False)
builder.set_primary_keys(["name", "time"])

metrics = Tablet.open("data/metrics", create=builder.build(), shared=True)
app = FastAPI()


@app.post("/metrics/{name}")
async def write(name: Name, samples: list[Sample]) -> dict[str, int]:
    with metrics.new_session() as session:
        for sample in samples:
            session.apply(metrics.new_insert((name, sample.time, sample.value)))
        await session.flush_async()
    return {"written": len(samples)}


@app.get("/metrics/{name}")
def read(name: Name, start: Seconds = 0, end: Seconds = TIME_END,
         step: Annotated[Seconds, Query(gt=0)] = 60) -> list[dict[str, int | float]]:
    """Summarize each interval of `step` seconds. A scan blocks, so FastAPI must run this function in a thread."""
    with duckdb.connect() as sql:
        rows = sql.execute("""select time - time % $step, count(*), min(value), avg(value), max(value) from metrics
                              where name = $name and time >= $start and time < $end group by 1 order by 1""",
                           {"name": name, "start": start, "end": end, "step": step}).fetchall()
    return [dict(zip(("time", "count", "min", "mean", "max"), row, strict=True)) for row in rows]


@app.exception_handler(RowErrors)
async def conflict(request: Request, error: RowErrors) -> JSONResponse:
    return JSONResponse({"errors": [str(rejected) for rejected in error.errors]}, status_code=409)


@app.exception_handler(MemoryBackpressure)
async def overloaded(request: Request, error: MemoryBackpressure) -> JSONResponse:
    return JSONResponse({"errors": [str(error)]}, status_code=503)
