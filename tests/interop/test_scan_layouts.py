"""Responses to scans: the sidecars of a real tablet server on a replica of ours, and ours, byte for byte."""
import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from support.real_kudu import oracle
from support.tablet.scanned_table import every_type, new_scan, record, write

import kudu_storage.client as client
from kudu_storage import Tablet
from kudu_storage._native.rows import ColumnBlock, decode_columnar, decode_rowwise
from kudu_storage.common.protos import message_class
from kudu_storage.rpc import CallOptions, Proxy, connect
from kudu_storage.tablet.scans.scanner import Scanner
from kudu_storage.tablet.scans.wire_blocks import Blocks, ColumnarResponses, RowwiseResponses

ROWS = 2345
PADDED, COLUMNAR = 1, 2
WHOLE = 8 << 20         # --scanner_max_batch_size_bytes
LATEST, AT_SNAPSHOT = 1, 2
ORDERED = 2
IS_DELETED = 18
LAYOUTS = pytest.mark.parametrize("flags", [0, PADDED, COLUMNAR], ids=["rows", "padded rows", "columns"])


class ScanResponse(NamedTuple):
    """One response of the real server."""

    row_count: int
    described: bytes
    sidecars: list[bytes]


async def responses(proxy: Proxy, request: Any, bytes_max: int) -> list[ScanResponse]:
    found: list[ScanResponse] = []
    columnar = bool(request.new_scan_request.row_format_flags & COLUMNAR)
    request.call_seq_id, request.batch_size_bytes = 0, bytes_max
    while True:
        message, sidecars = await proxy.call("Scan", request, CallOptions(timeout_s=60))
        assert not message.HasField("error"), message.error
        data = message.columnar_data if columnar else message.data
        found.append(ScanResponse(data.num_rows, data.SerializeToString(), [bytes(sidecar) for sidecar in sidecars]))
        if not message.has_more_results:
            return found
        request = type(request)(scanner_id=message.scanner_id or request.scanner_id,
                                call_seq_id=request.call_seq_id + 1, batch_size_bytes=bytes_max)


def ask(server: oracle.Server, conversation: Callable[[Proxy], Awaitable[Any]]) -> Any:
    async def run() -> Any:
        assert server.address is not None
        host, _, port = server.address.partition(":")
        connection = await connect(host, int(port))
        try:
            return await conversation(Proxy(connection, "kudu.tserver.TabletServerService"))
        finally:
            await connection.close()

    return asyncio.run(run())


class OneBlock:
    """All rows of a scan in one block: groups of rows then end where the server's do."""

    def __init__(self, scan: Scanner) -> None:
        self.schema, self._rows = scan.schema, scan.read_all_tuples()

    def blocks(self) -> list[ColumnBlock]:
        return [ColumnBlock.from_tuples(self.schema, self._rows)]


def ours(scan: Blocks, flags: int, row_counts: Sequence[int], group_rows: int = 128) -> list[ScanResponse]:
    """Responses of as many rows as the server's."""
    kind = "kudu.ColumnarRowBlockPB" if flags & COLUMNAR else "kudu.RowwiseRowBlockPB"
    gathered: Any = ColumnarResponses(scan) if flags & COLUMNAR else RowwiseResponses(
        scan, pad_unixtime=bool(flags & PADDED), group_rows=group_rows)
    found = []
    for row_count in row_counts:
        response = gathered.next(2**31 - 1, rows_max=row_count)
        message = message_class(kind)()
        response.describe(message)
        found.append(ScanResponse(response.row_count, message.SerializeToString(),
                                  [bytes(part) for part in response.sidecars]))
    assert not gathered.has_more()
    return found


def decoded(schema: client.Schema, flags: int, response: ScanResponse) -> list[tuple[Any, ...]]:
    if not flags & COLUMNAR:
        rows, *indirect = response.sidecars
        return decode_rowwise(schema, response.row_count, rows, *indirect,
                              pad_unixtime=bool(flags & PADDED)).to_tuples()
    message = message_class("kudu.ColumnarRowBlockPB").FromString(response.described)
    columns: list[Any] = [[response.sidecars[getattr(reported, name)] if reported.HasField(name) else None
                           for name in ("data_sidecar", "varlen_data_sidecar", "non_null_bitmap_sidecar")]
                          for reported in message.columns]
    return decode_columnar(schema, response.row_count, columns).to_tuples()


@pytest.fixture(scope="module")
def flushed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tablet]:
    """One rowset, without deltas. No scheduler may remove a segment while its directory is copied."""
    path = tmp_path_factory.mktemp("flushed") / "fs"
    with Tablet.create(path, every_type(), durability="os", maintenance="manual") as tablet:
        write(tablet, "insert", [record(row) for row in range(ROWS)])
        tablet.flush()
        yield tablet


@pytest.fixture(scope="module")
def flushed_there(kudu: oracle.KuduBinaries, flushed: Tablet,
                  tmp_path_factory: pytest.TempPathFactory) -> Iterator[oracle.Server]:
    directory = tmp_path_factory.mktemp("there") / "ts"
    with oracle.start_tserver_on_replica(kudu, Path(flushed.path), directory) as replica:
        replica.bootstrap(flushed.tablet_id)
        replica.dump_rows(flushed.tablet_id)        # serves scans from here on
        yield replica.server


@LAYOUTS
@pytest.mark.parametrize("bytes_max", [WHOLE, 40_000])
def test_sidecars_are_those_of_a_real_server(flushed: Tablet, flushed_there: oracle.Server, flags: int,
                                             bytes_max: int) -> None:
    request = new_scan(flushed.tablet_id, flushed.schema, flags)
    theirs = ask(flushed_there, lambda proxy: responses(proxy, request, bytes_max))
    assert len(theirs) == 1 if bytes_max == WHOLE else len(theirs) > 4
    scan = flushed.scanner().open() if flags & COLUMNAR else OneBlock(flushed.scanner())
    assert ours(scan, flags, [response.row_count for response in theirs]) == theirs
    assert [row for response in theirs for row in decoded(flushed.schema, flags, response)] \
        == flushed.scanner().read_all_tuples()


@LAYOUTS
@pytest.mark.parametrize("names", [[], ["c_unixtime_micros"], ["n_string", "k2"], ["n_bool", "c_int8", "n_decimal38"]],
                         ids=lambda names: "+".join(names) or "none")
def test_sidecars_of_some_columns_are_those_of_a_real_server(flushed: Tablet, flushed_there: oracle.Server,
                                                             flags: int, names: list[str]) -> None:
    request = new_scan(flushed.tablet_id, flushed.schema.project(names), flags)
    theirs = ask(flushed_there, lambda proxy: responses(proxy, request, WHOLE))
    assert sum(response.row_count for response in theirs) == ROWS
    scan = flushed.scanner().set_projected_column_names(names)
    given = scan.open() if flags & COLUMNAR else OneBlock(scan)
    assert ours(given, flags, [response.row_count for response in theirs]) == theirs


def test_sidecars_of_changed_rows_and_of_diff_scans_are_those_of_a_real_server(kudu: oracle.KuduBinaries,
                                                                               tmp_path: Path) -> None:
    """Rows of several stores, some deleted. The server takes one row at a time, so that its groups are ours."""
    with Tablet.create(tmp_path / "fs", every_type(), durability="os", maintenance="manual") as tablet:
        write(tablet, "insert", [record(row) for row in range(300)])
        tablet.flush()
        write(tablet, "insert", [record(row) for row in range(300, 400)])
        tablet.flush()
        before = tablet.now()
        write(tablet, "upsert", [record(row, more=5) for row in range(0, 400, 7)])
        write(tablet, "delete", [{"k1": f"key {row:06d}", "k2": -row} for row in range(0, 400, 3)])
        write(tablet, "insert", [record(row) for row in range(900, 950)])
        after = tablet.now()
        with oracle.start_tserver_on_replica(kudu, Path(tablet.path), tmp_path / "ts",
                                             flags=["--scanner_batch_size_rows=1"]) as replica:
            replica.bootstrap(tablet.tablet_id)
            replica.dump_rows(tablet.tablet_id)
            for flags in (0, PADDED, COLUMNAR):
                request = new_scan(tablet.tablet_id, tablet.schema, flags, read_mode=AT_SNAPSHOT, snap_timestamp=after,
                                   order_mode=ORDERED)
                theirs = ask(replica.server, lambda proxy, request=request: responses(proxy, request, WHOLE))
                scan = tablet.scanner().set_snapshot(after).ordered().open()
                assert ours(scan, flags, [response.row_count for response in theirs], group_rows=1) == theirs
                assert 250 < sum(response.row_count for response in theirs) < 350

                request.new_scan_request.snap_start_timestamp = before
                marked = request.new_scan_request.projected_columns.add()
                marked.name, marked.type, marked.read_default_value = "is_deleted", IS_DELETED, b"\0"
                theirs = ask(replica.server, lambda proxy, request=request: responses(proxy, request, WHOLE))
                scan = tablet.scanner().set_diff(before, after).open()
                assert ours(scan, flags, [response.row_count for response in theirs], group_rows=1) == theirs
                rows = [row for response in theirs for row in decoded(scan.schema, flags, response)]
                assert sum(row[-1] for row in rows) == len(range(0, 400, 3)) and len(rows) > 200
