"""Our master and a real one get the same requests, and give the same codes, words, schemas and partitions."""
import contextlib
import random
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
from support.real_kudu import oracle
from support.servers.master_calls import (
    COLUMNS,
    LOWER,
    SPLIT,
    UPPER,
    Fields,
    MasterCaller,
    hashed,
    named,
    random_range,
    rows,
    step,
)
from support.waiting import in_loop, until_result

from kudu_servers.master import Master

# No tablet servers are needed: tablets wait for them.
FLAGS = ("--catalog_manager_check_ts_count_for_create_table=false", "--max_num_columns=12")
KEY, VALUE = COLUMNS[0], COLUMNS[3]
AGE = "kudu.table.history_max_age_sec"


@pytest.fixture(scope="module")
def real(kudu: oracle.KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with oracle.MiniCluster(kudu, tmp_path_factory.mktemp("master"), 0,
                            master_flags=[*FLAGS, "--redact=none"]) as cluster:
        yield cluster.master_address


def text_of(response: Any) -> str:
    """Without ids and tokens. Kudu's refusals show an empty string as a lower bound, though it is none."""
    if hasattr(response, "authz_token"):
        response.ClearField("authz_token")
    text = str(response.error if response.HasField("error") else response)
    return " ".join(re.sub(r'[0-9a-f]{32}|\\n|\\"\\" <= ', "", text).replace("UNBOUNDED", "VALUES").split())


class Both:
    def __init__(self, *addresses: str) -> None:
        self.masters = [MasterCaller(address) for address in addresses]
        self.differences: list[str] = []
        self.counts = {True: 0, False: 0}

    async def call(self, method: str, /, **fields: Any) -> bool:
        """Whether the real one did it."""
        responses = [await master.call(method, **fields) for master in self.masters]
        theirs, ours = map(text_of, responses)
        if ours != theirs:
            self.differences.append(f"{method} {fields!s:.600}\n  Kudu: {theirs}\n  ours: {ours}")
        return not responses[0].HasField("error")

    async def change(self, method: str, table_name: str, /, **fields: Any) -> bool:
        is_done = await self.call(method, **fields)
        self.counts[is_done] += 1
        if is_done:
            await self.call("ListTables", name_filter=table_name, list_tablet_with_partition=True)
            for question in ("GetTableSchema", "GetTableLocations"):
                await self.call(question, table={"table_name": table_name})
        return is_done

    async def create(self, table_name: str, /, **fields: Any) -> bool:
        return await self.change("CreateTable", table_name,
                                 **{"name": table_name, "schema": {"columns": COLUMNS}, **fields})

    async def alter(self, name: str, *steps: Fields, **fields: Any) -> bool:
        return await self.change("AlterTable", name, table={"table_name": name}, alter_schema_steps=steps,
                                 schema={"columns": COLUMNS}, **fields)


@contextlib.asynccontextmanager
async def compared(real: str, directory: Path) -> AsyncIterator[Both]:
    async with Master(*FLAGS, fs_wal_dir=directory, rpc_bind_addresses="127.0.0.1:0",
                      webserver_enabled=False) as master:
        both = Both(real, master.address)
        for caller in both.masters:
            await until_result(lambda caller=caller: caller.call("ListTables"),
                               lambda response: not response.HasField("error"))
        yield both
        for caller in both.masters:
            await caller.channel.close()
    assert not both.differences, "\n".join(both.differences[:20])
    assert min(both.counts.values()) >= 5, "both outcomes must occur"


SCHEMAS: list[list[Fields]] = [
    [], [VALUE], [VALUE, KEY], [KEY, KEY], [{**KEY, "id": 3}], [{**KEY, "is_nullable": True}],
    *([{**KEY, "type": kind}] for kind in ("BOOL", "DOUBLE", "DATE", "BINARY")),
    [KEY, *({**VALUE, "name": f"v{number}"} for number in range(12))],
    [KEY, {"name": "auto_incrementing_id", "type": "INT64", "is_key": True, "is_auto_incrementing": True}],
    [KEY, {"name": "gone", "type": "IS_DELETED", "read_default_value": b"\0"}],
    *([KEY, {**VALUE, **change}] for change in (
        {"name": ""}, {"name": "x" * 257}, {"name": "é" * 128}, {"name": "a\0"}, {"name": "auto_incrementing_id"},
        {"comment": "x" * 257}, {"comment": "fine", "immutable": True, "compression": "LZ4", "cfile_block_size": 99},
        {"read_default_value": b"12"}, {"read_default_value": b"12345678"}, {"write_default_value": b"1234"},
        {"read_default_value": b"1234", "write_default_value": b"4321"}, {"type": "STRING", "read_default_value": b""},
        *({"type": kind, "encoding": encoding, "type_attributes": {"precision": 9, "scale": 2, "length": 5}}
          for kind in ("BOOL", "FLOAT", "DATE", "VARCHAR", "DECIMAL32", "DECIMAL128")
          for encoding in ("PREFIX_ENCODING", "RLE", "BIT_SHUFFLE", "GROUP_VARINT")))),
]
OWN = {"range_bounds": rows((LOWER, {"a": 1}), (UPPER, {"a": 5})), "hash_schema": [hashed("b", 3)]}
CREATIONS: list[Fields] = [
    {}, *({"name": name} for name in ("", "x" * 257, "a\0b", "\ufffd", "<new 0>")),
    {"owner": ""}, {"owner": "alice", "comment": "ü"}, {"comment": "x" * 257},
    *({"num_replicas": count} for count in (-1, 0, 1, 2, 7, 9)),
    *({"extra_configs": {name: text}} for name in (AGE, "kudu.table.disable_compaction", "other")
      for text in ("", "-5", " 7 ", "TRUE", "1e3", "2147483648")),
    *({"schema": {"columns": columns}} for columns in SCHEMAS),
    *({"partition_schema": {"hash_schema": levels}} for levels in (
        [hashed("a", 1)], [hashed("", 2)], [hashed("v", 2)], [hashed("z", 2)], [hashed("a", 2), hashed("ba", 2)],
        [hashed("ca", 2, 7), hashed("b", 3)], [{"columns": [{"id": 9}], "num_buckets": 2}])),
    *({"partition_schema": {"range_schema": named(columns)}} for columns in ("", "v", "z", "aa", "ca")),
    *({"split_rows_range_bounds": rows(*bounds)} for bounds in (
        [(SPLIT, {})], [(SPLIT, {"v": 1})], [(SPLIT, {"a": 1})] * 2, [(LOWER, {})], [(UPPER, {})], [(1, {"a": 1})])),
    {"partition_schema": {"custom_hash_schema_ranges": [OWN]}},
    {"partition_schema": {"hash_schema": [hashed("a", 2)], "custom_hash_schema_ranges": [OWN]},
     "split_rows_range_bounds": rows((SPLIT, {"a": 2}))},
]


@in_loop
async def test_table_creation_matches_a_real_master(real: str, tmp_path: Path) -> None:
    async with compared(real, tmp_path) as both:
        for number, fields in enumerate(CREATIONS):
            await both.create(f"<new {number}>", **fields)


@in_loop
async def test_random_partition_changes_match_a_real_master(real: str, tmp_path: Path) -> None:
    luck = random.Random(1)
    async with compared(real, tmp_path) as both:
        for number in range(60):
            name, columns, has_own = f"<cut {number}>", luck.choice(["a", "a", "b", "ac", "cba"]), number % 3 == 0
            levels = [hashed("a", 2), hashed("cb", 2, 5)][:1 if has_own else luck.randrange(3)]
            ranges = [random_range(luck, columns, half_open=has_own) for _ in range(5)]
            first, rules = ranges[:luck.randrange(3)], {"hash_schema": levels, "range_schema": named(columns)}
            bounds = [] if has_own else [*(bound for one in first for bound in one), *(
                (SPLIT, row) for _, row in ranges[4][:luck.randrange(3)])]
            own = [{"range_bounds": rows(*one), "hash_schema": [hashed("b", 3)]} for one in first if has_own]
            if not await both.create(name, partition_schema={**rules, "custom_hash_schema_ranges": own},
                                     split_rows_range_bounds=rows(*bounds), allow_empty_partition=number % 4 > 0):
                continue
            for _ in range(6):
                await both.alter(name, *(step(luck.choice(["add", "add", "drop"]) + "_range_partition",
                                              range_bounds=rows(*luck.choice(ranges)))
                                         for _ in range(1 if has_own else luck.randint(1, 2))))


@in_loop
async def test_random_column_changes_match_a_real_master(real: str, tmp_path: Path) -> None:
    luck = random.Random(2)

    def random_step() -> Fields:
        one, other = luck.choices("avwxyz", k=2)
        return luck.choice([
            step("add_column", schema={**VALUE, "name": one, "is_nullable": luck.random() < 0.8}),
            step("add_column", schema={"name": one, "type": "STRING", "read_default_value": b"?"}),
            step("drop_column", name=one), step("rename_column", old_name=one, new_name=other),
            step("alter_column", delta={"name": one, **luck.choice([
                {"new_name": other}, {"default_value": b"12345678"}, {"default_value": b"1"}, {"remove_default": True},
                {"encoding": "DICT_ENCODING"}, {"new_comment": "c", "immutable": True, "compression": "ZLIB"}])})])

    async with compared(real, tmp_path) as both:
        assert await both.create("<columns>", allow_empty_partition=True)       # without tablets it is altered at once
        for _ in range(150):
            await both.alter("<columns>", *(random_step() for _ in range(luck.randint(1, 2))))
        await both.call("IsAlterTableDone", table={"table_name": "<columns>"})


@in_loop
async def test_the_table_life_cycle_matches_a_real_master(real: str, tmp_path: Path) -> None:
    table = {"table_name": "<life>"}
    async with compared(real, tmp_path) as both:
        await both.create("<life>", allow_empty_partition=True,
                          partition_schema={"hash_schema": [hashed("a", 2)], "range_schema": named("a")})
        for fields in ({}, {"new_table_name": "<life>"}, {"new_table_name": ""}, {"new_table_owner": "bob"},
                       {"new_table_comment": "hm"}, {"num_replicas": 1}, {"num_replicas": 4}, {"row_count_limit": 5},
                       {"new_extra_configs": {AGE: "9"}}, {"new_extra_configs": {AGE: ""}}):
            await both.alter("<life>", **fields)
        await both.alter("<life>", {})
        await both.alter("<life>", {"type": "DROP_COLUMN"})
        for levels in ([], [hashed("v", 2)], OWN["hash_schema"]):
            await both.alter("<life>", step("add_range_partition", range_bounds=OWN["range_bounds"],
                                            custom_hash_schema={"hash_schema": levels}))
        for identifier in (table, {}, {"table_id": b"none"}, {"table_name": "none"}):
            await both.call("GetTableStatistics", table=identifier)
        await both.call("GetTableLocations", table=table, max_returned_locations=0)
        await both.call("GetTableLocations", table=table, partition_key_start=b"b", partition_key_end=b"a")
        await both.call("GetTabletLocations", tablet_ids=[b"none"])
        await both.call("ReplaceTablet", tablet_id=b"none")
        await both.call("RecallDeletedTable", table=table)
        for reserve_s in (600, 600, 0, 0):
            await both.call("DeleteTable", table=table, reserve_seconds=reserve_s)
            await both.call("ListTables", name_filter="<life>", show_soft_deleted=True)
            await both.call("IsCreateTableDone", table=table)
            await both.alter("<life>", new_table_owner="carol")
            await both.create("<life>")
