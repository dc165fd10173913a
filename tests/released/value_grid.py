"""Gives each value to each operation of the build on the path, and prints the outcomes as JSON.

    python value_grid.py DIRECTORY

An outcome is named "TABLE | OPERATION | TYPE | VALUE". It is the text of a result, or null for a refusal. The script
uses only what release 0.5.0 has.
"""
from __future__ import annotations

import asyncio
import itertools
import json
import logging
import math
import operator
import sys
import uuid
import warnings
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path

import duckdb
import numpy
import pandas

import kudu_storage.client as kudu
from kudu_servers import LocalCluster
from kudu_storage import Tablet
from kudu_storage.client import aio
from kudu_storage.errors import KuduStorageError

NOON = datetime(2026, 3, 4, 12, tzinfo=UTC)
ID = uuid.UUID("9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d")
TIMES = {"aware": NOON, "naive": NOON.replace(tzinfo=None), "other zone": NOON.astimezone(timezone(timedelta(hours=9))),
         "date": NOON.date(), "naive text": "2026-03-04 12:00:00", "aware text": "2026-03-04T12:00:00+00:00",
         "nanoseconds": pandas.Timestamp(NOON) + pandas.Timedelta(1),
         "nanoseconds near no row": pandas.Timestamp(NOON) + pandas.Timedelta(10**9 + 1)}
# By type: its attributes, the values of the rows that are read, and the values that are given by their names.
TYPES = {
    "int8": ({}, [-4, -3, 3, 4], {
        "int": 3, "whole float": 3.0, "fraction": 3.4, "negative fraction": -3.6, "decimal fraction": Decimal("3.6"),
        "text": "3", "text fraction": "3.4", "bool": True, "numpy": numpy.int64(3), "too large": 300}),
    "double": ({}, [0.1, 1 / 3, 2.0**53], {
        "float": 0.1, "int": 1, "long int": 2**53 + 1, "decimal": Decimal("0.1"), "long decimal": Decimal(1) / 3,
        "nan": math.nan, "infinity": math.inf}),
    "float": ({}, [0.1, 0.5], {"float": 0.1, "decimal": Decimal("0.1"), "too large": 1e39}),
    "decimal": ({"precision": 4, "scale": 1}, [Decimal("4.9"), Decimal("5.0")], {
        "decimal": Decimal("4.90"), "int": 5, "float": 4.9, "fraction": Decimal("4.94"), "text fraction": "4.94"}),
    "bool": ({}, [False, True], {"bool": True, "one": 1, "two": 2, "yes": "yes", "nein": "nein"}),
    "varchar": ({"length": 2}, ["ab", "ac"], {"text": "ab", "too long": "abc"}),
    "string": ({}, ["a", "é"], {"text": "é", "bytes": "é".encode(), "uuid": ID, "int": 1, "null": None}),
    "binary": ({}, [b"a", b"\xff"], {"bytes": b"\xff", "text": "a", "uuid": ID}),
    "date": ({}, [date(2026, 3, day) for day in (3, 4, 5)], {
        **{name: TIMES[name] for name in ("aware", "naive", "other zone", "date")}, "midnight": datetime(2026, 3, 4),
        "text": "2026-03-04"}),
    "unixtime_micros": ({}, [NOON + timedelta(hours=hours) for hours in (-10, 0, 2, 10)], {
        **TIMES, "numpy": numpy.datetime64("2026-03-04T12:00"), "far": 2**62}),
}
NO_KEYS = ("double", "float", "bool")
COMPARISONS = {"<": operator.lt, "<=": operator.le, "=": operator.eq, ">": operator.gt, ">=": operator.ge}
REFUSALS = (KuduStorageError, TypeError, ValueError, OverflowError, duckdb.Error)
NUMBERS = itertools.count()


def schema(kind, *, as_key):
    builder = kudu.schema_builder()
    for name in ("v", "n") if as_key else ("n", "v"):
        column = builder.add_column(name, kind, **TYPES[kind][0]) if name == "v" else builder.add_column(name, "int8")
        if as_key == (name == "v"):
            column.nullable(False).primary_key()
    return builder.build()


def text_of(rows):
    return repr(sorted((row["n"], str(row["v"])) for row in rows))


def numbers(rows):
    return repr(sorted(row["n"] for row in rows))


class Grid:
    """The operations on the tables of one type. Each yields its name and a function that returns its result."""

    def __init__(self, create, kind, write_in_loop):
        self.kind, self.write_in_loop = kind, write_in_loop
        self.rows = [{"n": number, "v": value} for number, value in enumerate(TYPES[kind][1])]
        self.cells, self.filled = create(schema(kind, as_key=False)), create(schema(kind, as_key=False))
        self.keys = self.filled_keys = None
        if kind not in NO_KEYS:
            self.keys, self.filled_keys = create(schema(kind, as_key=True)), create(schema(kind, as_key=True))
            self.fill(self.filled_keys)
        self.fill(self.filled)

    def fill(self, table):
        with table.new_session() as session:
            for row in self.rows:
                session.apply(table.new_upsert(row))

    def sql(self, table, text, *values):
        return getattr(table, "client", table).sql(text.format(table.name), params=values, writable=True).fetchall()

    def stored(self, table, write, row):
        try:
            write(table, row)
            return text_of(table.to_dicts())
        finally:
            table.delete_where(table["n"].is_not_null())

    def left(self, sign, value):
        try:
            self.sql(self.filled, f"DELETE FROM {{}} WHERE v {sign} ?", value)
            return numbers(self.filled.to_dicts())
        finally:
            self.fill(self.filled)

    def writes(self, value):
        def in_session(table, row):
            with table.new_session() as session:
                session.apply(table.new_upsert(row))

        ways = {"row": lambda table, row: table.upsert(row), "session": in_session,
                "frame": lambda table, row: table.upsert_arrow(pandas.DataFrame([row]), on_error="raise"),
                "sql": lambda table, row: self.sql(table, "UPSERT INTO {} (n, v) VALUES (0, ?)", row["v"])}
        if self.write_in_loop:
            ways["asyncio"] = self.write_in_loop
        for (way, write), (what, table) in itertools.product(ways.items(), [("cell", self.cells), ("key", self.keys)]):
            if table is not None:
                yield f"{way} {what}", lambda: self.stored(table, write, {"n": 0, "v": value})      # noqa: B023

    def reads(self, value):
        table, keys = self.filled, self.filled_keys
        for sign, compare in COMPARISONS.items():
            yield f"predicate {sign}", lambda: numbers(table.scan(compare(table["v"], value)).to_dicts())   # noqa: B023
        for sign in "<", "=", ">":
            query = f"SELECT n FROM {{}} WHERE v {sign} ? ORDER BY n"
            yield f"sql select {sign}", lambda: repr([n for n, in self.sql(table, query, value)])       # noqa: B023
            yield f"sql delete {sign}", lambda: self.left(sign, value)      # noqa: B023
        if keys is not None:
            yield "get", lambda: repr((row := keys.get((value,))) and row["n"])
            yield "lower bound", lambda: numbers(keys.scanner().add_lower_bound({"v": value}).to_dicts())
            yield "upper bound", lambda: numbers(keys.scanner().add_exclusive_upper_bound({"v": value}).to_dicts())


def outcomes(place, create, write_in_loop=None):
    for kind, (_, _, values) in TYPES.items():
        grid = Grid(create, kind, write_in_loop)
        for name, value in values.items():
            for operation, run in itertools.chain(grid.writes(value), grid.reads(value)):
                try:
                    result = run()
                except REFUSALS:
                    result = None
                yield f"{place} | {operation} | {kind} | {name}", result


def on_tablets(directory):
    def create(columns):
        tablets.append(Tablet.create(directory / str(next(NUMBERS)), columns, table_name="t", durability="os"))
        return tablets[-1]

    tablets = []
    yield from outcomes("tablet", create)
    for tablet in tablets:
        tablet.close()


def on_cluster(directory):
    def create(columns):
        partitioning = kudu.Partitioning().set_range_partition_columns(columns.primary_keys())
        client.create_table(name := f"t{next(NUMBERS)}", columns, partitioning, n_replicas=1)
        return client.table(name)

    async def connect():
        return await aio.connect(client.master_addrs)

    async def write(table, row):
        await (await other.table(table.name)).upsert(row)

    with LocalCluster(1, temp_root=directory) as cluster, cluster.connect() as client, asyncio.Runner() as loop:
        other = loop.run(connect())
        yield from outcomes("cluster", create, lambda table, row: loop.run(write(table, row)))
        loop.run(other.close())


if __name__ == "__main__":
    warnings.simplefilter("ignore")
    logging.disable()
    found = dict(itertools.chain(on_tablets(Path(sys.argv[1])), on_cluster(Path(sys.argv[1]))))
    json.dump({"package": kudu.__file__, "outcomes": found}, sys.stdout, indent=0)
