"""The same requests, good and bad, to a real tablet server and to our scan service, on copies of one replica."""
import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from support.effort import tries
from support.real_kudu import oracle
from support.servers.scan_calls import Caller, calling, serving
from support.tablet.scanned_table import (
    AT_SNAPSHOT,
    DELETED,
    ORDERED,
    ROWS,
    YOUR_WRITES,
    bloom_of,
    encoded_key,
    every_type,
    fill,
    key_scan,
    new_scan,
    random_scan,
)

from kudu_storage import Tablet
from kudu_storage._native.tablet import skipped_rows
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.tablet.stores import pruning

K1, K2 = {"name": "k1", "type": "STRING"}, {"name": "k2", "type": "INT32"}


@dataclass
class Pair:
    tablet: Tablet
    moments: list[int]
    real_address: str

    def agreed(self, conversation: Callable[[Caller, str], Awaitable[dict[str, Any]]]) -> dict[str, Any]:
        """What a conversation finds out, by the name of each question; it must be the same with both servers."""
        async def with_both() -> tuple[dict[str, Any], dict[str, Any]]:
            async with calling(self.real_address) as real, serving(self.tablet) as (served, ours):
                return await conversation(real, self.real_address), await conversation(ours, served.address)

        theirs, found = asyncio.run(with_both())
        differing = [f"{name}\n  real: {theirs[name]!r:.300}\n  ours: {found[name]!r:.300}"
                     for name in theirs if theirs[name] != found[name]]
        assert not differing, f"{len(differing)} differ:\n" + "\n".join(differing[:10])
        return found


@pytest.fixture(scope="module")
def small_zones() -> Iterator[None]:
    """The files get zone maps of many zones, which our scans use and the real server must ignore."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pruning, "ZONE_ROWS", 8)
        yield


@pytest.fixture(scope="module")
def pair(kudu: oracle.KuduBinaries, tmp_path_factory: pytest.TempPathFactory, small_zones: None) -> Iterator[Pair]:
    directory: Path = tmp_path_factory.mktemp("answers")
    with Tablet.create(directory / "fs", every_type(), durability="os", maintenance="manual") as tablet:
        moments = fill(tablet)
    flags = ["--enable_maintenance_manager=false", "--predicate_effectivess_enabled=false"]
    with (oracle.start_tserver_on_replica(kudu, directory / "fs", directory / "real", flags=flags) as replica,
          Tablet.open(directory / "fs", maintenance="manual") as tablet):
        replica.dump_rows(tablet.tablet_id)        # serves scans from here on
        assert replica.server.address is not None
        yield Pair(tablet, moments, replica.server.address)


def test_random_scans_give_the_rows_keys_and_checksums_of_a_real_server(pair: Pair) -> None:
    requests = [random_scan(random.Random(seed), pair.tablet, pair.moments) for seed in range(tries(300))]
    requests += [key_scan(random.Random(seed), pair.tablet, pair.moments) for seed in range(tries(100))]

    async def conversation(caller: Caller, _: str) -> dict[str, Any]:
        found: dict[str, Any] = {}
        for seed, request in enumerate(requests):
            asked, scanned = request.new_scan_request, await caller.scan(request)
            if asked.order_mode == ORDERED:
                last_key = max(response.last_primary_key for response in scanned.responses)
                found[str(seed)] = len(scanned.rows), last_key, scanned.rows
            else:
                found[str(seed)] = len(scanned.rows), await caller.checksum(asked, seed % 12), Counter(scanned.rows)
        return found

    skipped = skipped_rows()
    assert sum(count > 0 for count, *_ in pair.agreed(conversation).values()) > len(requests) // 2
    assert skipped_rows() - skipped > ROWS


def odd_columns() -> list[list[dict[str, Any]]]:
    return [
        [K1, K1], [K1 | {"id": 0}], [K1 | {"id": 0}, K2], [K1 | {"name": ""}], [K1 | {"name": "absent"}],
        [K1 | {"type": "BINARY"}], [K2 | {"type": "UINT32"}], [K1 | {"is_nullable": True}], [K1, K2 | {"is_key": True}],
        [K1 | {"is_key": True}, K2], [K1 | {"is_key": True, "is_nullable": True}], [K2 | {"read_default_value": b"1"}],
        [K2 | {"write_default_value": b"1"}], [K2 | {"read_default_value": b"12345"}],
        [DELETED | {"is_nullable": True}],
        [DELETED | {"read_default_value": None}], [DELETED | {"read_default_value": b""}],
        [DELETED, DELETED | {"name": "again"}], [K1 | {"is_key": True}, K2 | {"name": "auto_incrementing_id"}],
        [{"name": "c_varchar", "type": "VARCHAR", "type_attributes": {"length": 8}}],
        [{"name": "c_decimal9", "type": "DECIMAL32", "type_attributes": {"precision": 9, "scale": 1}}]]


def odd_predicates() -> Iterator[dict[str, Any]]:
    yield from ({"is_null": {}}, {"column": "absent", "is_null": {}})
    bloom = bloom_of([bytes(4)], 6)
    blooms = [bloom | {name: None} for name in bloom] + [bloom | {"log_space_bytes": log} for log in (-1, 5, 7, 38)]
    blooms += [bloom | {"hash_algorithm": "CITY_HASH"}, bloom | {"bloom_data": b""}, bloom | {"always_false": True}]
    for kind in ({}, {"range": {}}, {"equality": {}}, {"in_list": {}}, {"in_bloom_filter": {}},
                 {"range": {"lower": b"1"}}, {"range": {"upper": bytes(5)}}, {"equality": {"value": b""}},
                 {"range": {"lower": b"2222", "upper": b"1111"}}, {"in_list": {"values": [bytes(4), bytes(3)]}},
                 {"in_bloom_filter": {"bloom_filters": [bloom], "upper": b"1"}},
                 *({"in_bloom_filter": {"bloom_filters": [one]}} for one in blooms)):
        yield {"column": "k2"} | kind


def odd_scans(pair: Pair) -> Iterator[dict[str, Any]]:
    key, (early, *_, late) = encoded_key(pair.tablet.schema, 300), pair.moments
    future = late + from_micros(3600 * 10**6)
    snapshot = {"read_mode": AT_SNAPSHOT}
    ordered = snapshot | {"order_mode": ORDERED}
    yield from ({"projected_columns": columns} for columns in odd_columns())
    yield from ({"column_predicates": [predicate]} for predicate in odd_predicates())
    for old in ({"column": K2}, {"column": K2, "lower_bound": b"1"}, {"column": K2, "inclusive_upper_bound": b""},
                {"column": K2 | {"read_default_value": b""}, "lower_bound": bytes(4)}):
        yield {"DEPRECATED_range_predicates": [old]}
    for field in ("start_primary_key", "stop_primary_key", "last_primary_key"):
        for bound in (b"", b"key", key[:-1], key + b"more"):
            yield from ({field: bound}, ordered | {field: bound})
    for mode in ({}, snapshot, ordered, {"read_mode": YOUR_WRITES}):
        for field in ("snap_timestamp", "snap_start_timestamp", "propagated_timestamp"):
            yield from (mode | {field: at, "projected_columns": [DELETED]} for at in (1, early, future))
    yield from ({"read_mode": mode, "order_mode": order} for mode in range(4) for order in range(3))
    yield from ({"row_format_flags": flags} for flags in (3, 4, 6, 2**64 - 1))
    yield from ({"limit": limit} for limit in (0, 5, 2**63, 2**64 - 1))
    yield from ({"tablet_id": name} for name in (b"", b"f" * 32))
    yield from ({"start_primary_key": key, "stop_primary_key": key}, ordered | {"snap_start_timestamp": early},
                ordered | {"start_primary_key": key, "last_primary_key": key},
                ordered | {"snap_start_timestamp": late, "snap_timestamp": early},
                {"projected_columns": [K1, K1], "order_mode": 0}, {"read_mode": 0, "start_primary_key": b""},
                snapshot | {"projected_columns": [K1 | {"name": "absent"}], "snap_timestamp": future})


def test_odd_and_wrong_scans_get_the_codes_of_a_real_server(pair: Pair) -> None:
    async def conversation(caller: Caller, _: str) -> dict[str, Any]:
        found: dict[str, Any] = {}
        for fields in odd_scans(pair):
            asked = {"tablet_id": pair.tablet.tablet_id.encode(), "propagated_timestamp": pair.moments[-1]} | fields
            found[f"Checksum {fields}"] = await caller.verdict("Checksum", {"new_request": asked})
            found[f"Scan {fields}"] = await caller.verdict("Scan", {"new_scan_request": asked})
            if found[f"Scan {fields}"] == "OK":
                found[f"Scan {fields}"] = (await caller.ask("Scan", {"new_scan_request": asked})).data.num_rows
        return found

    assert len({verdict for verdict in pair.agreed(conversation).values() if isinstance(verdict, str)}) == 9


def test_rpcs_on_open_scanners_get_the_responses_of_a_real_server(pair: Pair) -> None:
    asked = new_scan(pair.tablet.tablet_id, pair.tablet.schema, 0).new_scan_request
    calls = [{"call_seq_id": seq, "batch_size_bytes": size, "close_scanner": close}
             for seq in (None, 1, 2) for size in (None, 0, 1) for close in (False, True)]

    def outline(response: Any) -> object:
        return [field.name for field, _ in response.ListFields()], response.has_more_results, response.data.num_rows > 0

    async def conversation(caller: Caller, address: str) -> dict[str, Any]:
        async def opened() -> dict[str, Any]:
            response = await caller.ask("Scan", {"new_scan_request": asked, "batch_size_bytes": 0})
            return {"scanner_id": response.scanner_id}

        found: dict[str, Any] = {}
        for call in calls:
            scanner, first = await opened(), call | {"new_scan_request": asked}
            found[f"first {call}"] = verdict = await caller.verdict("Scan", first)
            if verdict == "OK":
                found[f"first {call}"] = outline(await caller.ask("Scan", first))
            found[f"unknown {call}"] = await caller.verdict("Scan", call | {"scanner_id": b"unknown"})
            found[f"next {call}"] = verdict = await caller.verdict("Scan", call | scanner)
            if verdict == "OK":
                found[f"next {call}"] = outline(await caller.ask("Scan", call | await opened()))
            found[f"alive after {call}"] = await caller.verdict("ScannerKeepAlive", scanner)
        scanner = await opened()
        going_on = {"continue_request": scanner | {"previous_checksum": 0}}
        for number, (method, request) in enumerate([
                ("Scan", scanner), ("Scan", scanner | {"batch_size_bytes": 0, "close_scanner": True}),
                ("ScannerKeepAlive", scanner), ("Checksum", going_on), ("Scan", {}), ("Checksum", {}),
                ("Scan", scanner | {"new_scan_request": asked}), ("Checksum", going_on | {"new_request": asked})]):
            async with calling(address, user="another") as another:
                found[f"another user {number}"] = await another.verdict(method, request)
        found["its own user"] = await caller.verdict("Scan", scanner | {"call_seq_id": 1})
        return found

    found = pair.agreed(conversation)
    assert (found["another user 0"], found["its own user"]) == ("FATAL_UNAUTHORIZED", "OK")


def test_key_ranges_are_split_as_by_a_real_server(pair: Pair) -> None:
    keys = [None, b"short", *(encoded_key(pair.tablet.schema, row) for row in (0, 150, 500, 650, ROWS))]
    requests = [{"start_primary_key": start, "stop_primary_key": stop, "target_chunk_size_bytes": size,
                 "columns": columns}
                for start in keys for stop in keys for size in (0, 1, 20_000, 2**40) for columns in ([], [K1, K2])]
    requests += [{"target_chunk_size_bytes": 500, "columns": columns} for columns in odd_columns()]

    async def conversation(caller: Caller, _: str) -> dict[str, Any]:
        found: dict[str, Any] = {}
        for fields in requests:
            request = fields | {"tablet_id": pair.tablet.tablet_id.encode()}
            found[str(fields)] = await caller.verdict("SplitKeyRange", request)
            if found[str(fields)] == "OK":
                found[str(fields)] = list((await caller.ask("SplitKeyRange", request)).ranges)
        return found

    assert max(len(ranges) for ranges in pair.agreed(conversation).values() if isinstance(ranges, list)) > 4
