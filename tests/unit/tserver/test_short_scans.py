"""The native path of lookups and short scans. Its oracle is the same service without that path."""
import asyncio
import inspect
import random
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.effort import tries
from support.servers.scan_calls import EmbeddedReadable
from support.tablet.scanned_table import (
    COLUMNAR,
    LATEST,
    PADDED,
    ROWS,
    every_type,
    fill,
    key_of,
    key_scan,
    new_scan,
    write,
)
from support.waiting import in_loop

from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_servers.local.tables import schema_of
from kudu_servers.tablet_replica.counts import ScanCounts
from kudu_servers.tserver.scans import ScanOptions, ScanService, service
from kudu_storage import Tablet
from kudu_storage._native.base import HybridClock
from kudu_storage.common.protos import pb
from kudu_storage.rpc import CallRefused
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.raw_cells import cell_of

VALUES = {"int8": [-128, -1, 0, 1, 126, 127], "int64": [-2**63, -1, 0, 255, 256, 2**63 - 1],
          "binary": [b"", b"\0", b"\0\0", b"\0\1", b"a", b"a\0", b"\xff", b"\xff\xff"]}
QUEUED_S = 1000     # since each request was read from its socket
KEYS = [("int64",), ("binary",), ("int8", "binary"), ("binary", "int8"), ("int8", "binary", "int64")]


class Side:
    """A scan service whose Scan handler is called without a socket."""

    def __init__(self, tablet: Tablet, *, is_native: bool = True) -> None:
        self.tablet = EmbeddedReadable(tablet)
        with pytest.MonkeyPatch.context() as patch:
            if not is_native:
                patch.setattr(service, "settings_of", lambda _: None)
            self.service = ScanService(self._running, HybridClock())
        self.general_count = 0
        general = self.service._scan_at_once

        def counted(*arguments: Any) -> Any:
            self.general_count += 1
            return general(*arguments)

        self.service._scan_at_once = counted
        self._handler = self.service.handlers()["Scan"]

    def _running(self, tablet_id: str) -> EmbeddedReadable:
        if tablet_id != self.tablet.tablet_id:
            raise TabletRefusal(TabletError.TABLET_NOT_FOUND, AppStatus.NOT_FOUND, "no such tablet")
        return self.tablet

    def at_once(self, request: bytes, unsent_bytes: int = 0) -> Any:
        """Return the response with all that it has changed, or None if it needs a task."""
        call = SimpleNamespace(message=memoryview(request), peer=SimpleNamespace(unsent_bytes=unsent_bytes), trace=None,
                               received=asyncio.get_running_loop().time() - QUEUED_S)
        self.tablet.scan_counts, self.general_count, row_count = ScanCounts(), 0, self.service.rows_returned_count
        try:
            answer = self._handler(call)
        except CallRefused:
            return None
        if inspect.iscoroutine(answer):
            return answer.close()
        response = pb.ScanResponsePB.FromString(answer.message)
        metrics = response.resource_metrics
        assert response.propagated_timestamp and metrics.bytes_read == self.tablet.scan_counts.read_bytes
        assert metrics.total_duration_nanos >= metrics.queue_duration_nanos == pytest.approx(QUEUED_S * 1e9, rel=0.5)
        for name in ("queue_duration_nanos", "total_duration_nanos", "bytes_read", "cfile_cache_hit_bytes",
                     "cfile_cache_miss_bytes"):
            assert metrics.HasField(name)
            metrics.ClearField(name)        # the second side finds the cache as the first has left it
        response.propagated_timestamp = self.tablet.scan_counts.read_bytes = 0
        return (response, list(map(bytes, answer.sidecars)), self.tablet.scan_counts,
                self.service.rows_returned_count - row_count, call.trace)


def served_count(tablet: Tablet, requests: Iterator[bytes]) -> int:
    """Compare each native response with the general one, and return the number of those that have rows."""
    native, general, count = Side(tablet), Side(tablet, is_native=False), 0
    for request in requests:
        found = native.at_once(request)
        if found is not None and not native.general_count:
            assert found == general.at_once(request), request
            count += found[3] > 0
    return count


def open_files(tablet: Tablet) -> None:
    """Prepare the rowsets for point reads, as a worker does at their first scan."""
    view = tablet._backend.rows.view
    for rowset in view.rowsets:
        rowset.stored_rows(view.layout)


def corrupted(luck: random.Random, request: bytes) -> bytes:
    at = luck.randrange(len(request))
    return luck.choice([request[:at], request + request, request[:at] + luck.randbytes(1) + request[at + 1:]])


def short_scan(luck: random.Random, tablet: Tablet, kinds: tuple[str, ...]) -> pb.ScanRequestPB:
    """Equalities on a prefix of the key, perhaps a range, bounds and a limit. A few of them are invalid."""
    def cell(place: int) -> bytes:
        return cell_of(schema.columns[place], luck.choice(VALUES[kinds[place]])) + b"\0" * (luck.random() < 0.02)

    def bound() -> bytes:
        key = encode_key(schema, [cell_of(column, luck.choice(VALUES[kind]))
                                  for column, kind in zip(schema, kinds, strict=False)])
        return luck.choice([key] * 8 + [key[:-1], key + b"\0"])

    schema = tablet.schema
    request = new_scan(tablet.tablet_id, schema, luck.choice([0, COLUMNAR]), limit=luck.choice([0, 1, 7, 256, 257]))
    scan, equal_count = request.new_scan_request, luck.randint(0, len(kinds))
    predicates = [{"column": f"k{place}", "equality": {"value": cell(place)}} for place in range(equal_count)]
    for _ in range(luck.choice([0, 0, 1, 1, 1, 2])):
        place = luck.choice([min(equal_count, len(kinds) - 1)] * 4 + [luck.randrange(len(kinds))])
        predicates.append({"column": f"k{place}", "range": {side: cell(place) for side in ("lower", "upper")
                                                            if luck.random() < 0.7}})
    for predicate in luck.sample(predicates, len(predicates)):
        scan.column_predicates.add(**predicate)
    if luck.random() < 0.3:
        scan.ClearField("limit")
    if luck.random() < 0.4:
        scan.start_primary_key = start = bound()
        if luck.random() < 0.5:
            scan.stop_primary_key = luck.choice(
                [start + b"\0", ((int.from_bytes(start) + 1) % 256**len(start)).to_bytes(len(start))])
    if luck.random() < 0.2:
        scan.stop_primary_key = bound()
    return request


@pytest.fixture
def numbers(tmp_path: Path) -> Iterator[Tablet]:
    with Tablet.create(tmp_path / "fs", schema_of({"id": "int64 key", "text": "string"}), durability="os",
                       maintenance="manual") as tablet:
        write(tablet, "insert", [(7, "seven")])
        yield tablet


def lookup(tablet: Tablet) -> bytes:
    request = new_scan(tablet.tablet_id, tablet.schema, 0)
    request.new_scan_request.column_predicates.add(column="id", equality={"value": (7).to_bytes(8, "little")})
    return request.SerializeToString()


@pytest.mark.parametrize("kinds", KEYS, ids="-".join)
@in_loop
async def test_keys_and_ranges_select_what_the_general_path_selects(tmp_path: Path, kinds: tuple[str, ...]) -> None:
    def requests() -> Iterator[bytes]:
        for _ in range(max(200, tries(800))):
            request = short_scan(luck, tablet, kinds).SerializeToString()
            yield corrupted(luck, request) if luck.random() < 0.3 else request

    luck = random.Random(1)
    schema = schema_of({f"k{place}": f"{kind} key" for place, kind in enumerate(kinds)} | {"round": "int32"})
    with Tablet.create(tmp_path / "fs", schema, durability="os", maintenance="manual") as tablet:
        for number in range(2):
            tablet.flush()
            write(tablet, "upsert", [(*(luck.choice(VALUES[kind]) for kind in kinds), number)
                                     for _ in range(7**len(kinds) * 2 // 3)])
        open_files(tablet)
        assert served_count(tablet, requests()) > 10


@pytest.mark.slow
@in_loop
async def test_rows_of_every_type_and_store_get_the_general_response(tmp_path: Path) -> None:
    def requests() -> Iterator[bytes]:
        for luck in map(random.Random, range(max(400, tries(400)))):
            request = key_scan(luck, tablet, moments)
            if luck.random() < 0.8:
                scan = request.new_scan_request
                scan.read_mode, scan.row_format_flags = LATEST, luck.choice([0, PADDED, COLUMNAR] * 3 + [3])
                for name in ("order_mode", "snap_timestamp", "snap_start_timestamp", "last_primary_key"):
                    scan.ClearField(name)
                request.batch_size_bytes = luck.choice([1, 5000, 5000, 2**32 - 1])
            yield request.SerializeToString()

    with Tablet.create(tmp_path / "fs", every_type(), durability="os", maintenance="manual") as tablet:
        moments = fill(tablet)
        for _ in range(2):      # the second visit unpacks a block
            tablet.get_many(map(key_of, range(ROWS)))
        assert served_count(tablet, requests()) > 50


@in_loop
async def test_the_java_clients_scan_in_ycsb_e_is_served_natively(tmp_path: Path) -> None:
    def request() -> bytes:
        columns = [{"name": name, "type": "STRING", "is_key": name == "key", "is_nullable": name != "key",
                    "encoding": "AUTO_ENCODING", "compression": "DEFAULT_COMPRESSION", "cfile_block_size": 4096,
                    "immutable": False, "is_auto_incrementing": False} for name in ("key", "field0")]
        return pb.ScanRequestPB(batch_size_bytes=1 << 20, query_id=b"4963cb7c", new_scan_request={
            "tablet_id": tablet.tablet_id.encode(), "limit": 100, "projected_columns": columns,
            "read_mode": "READ_LATEST", "propagated_timestamp": 1, "cache_blocks": True, "order_mode": "UNORDERED",
            "column_predicates": [{"column": "key", "range": {"lower": b"user2"}}], "row_format_flags": 0,
        }).SerializeToString()

    with Tablet.create(tmp_path / "fs", schema_of({"key": "string key", "field0": "string"}), durability="os",
                       maintenance="manual") as tablet:
        write(tablet, "insert", [(f"user{number}", f"{number:0100}") for number in range(500)])
        assert served_count(tablet, iter([request()])) == 1
        tablet.flush()
        for _ in range(2):      # the second visit unpacks a block
            tablet.get_many([f"user{number}" for number in range(500)])
        assert served_count(tablet, iter([request()])) == 1


@pytest.mark.parametrize("obstacle", [
    lambda side: setattr(side.service, "quiescing", True),
    lambda side: setattr(side.tablet, "has_caught_up", False),
    lambda side: setattr(side.tablet, "clean_time", 0),
    lambda side: setattr(side.tablet, "tablet_id", "another"),
    lambda side: side.service.set_options(ScanOptions(scanner_inject_latency_on_each_batch_ms=1)),
], ids=["quiescing", "not caught up", "no clean time", "not running", "injected latency"])
@in_loop
async def test_a_remembered_plan_skips_no_check(numbers: Tablet, obstacle: Any) -> None:
    side = Side(numbers)
    assert side.at_once(lookup(numbers))[3] == 1 and not side.general_count
    assert side.at_once(lookup(numbers), unsent_bytes=service.UNSENT_BYTES_MAX + 1) is None
    obstacle(side)
    assert side.at_once(lookup(numbers)) is None


@in_loop
async def test_a_remembered_plan_ends_with_its_schema(numbers: Tablet) -> None:
    side, request = Side(numbers), lookup(numbers)
    assert side.at_once(request)[3] == 1
    numbers.new_table_alterer().drop_column("text").alter()
    open_files(numbers)
    assert numbers.get(7) == numbers.get(7) == (7,)     # so its blocks are unpacked
    assert side.at_once(request) is None
    assert side.at_once(lookup(numbers))[3] == 1 and not side.general_count
