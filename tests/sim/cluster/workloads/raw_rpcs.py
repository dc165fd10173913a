"""RPCs to one replica, for what the client has no switch for. Nothing is retried."""
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import kudu_storage.client as kudu
from kudu_storage._native.rows import Router, RowBatch, decode_rowwise
from kudu_storage.client.cluster.servers import TABLET_SERVER
from kudu_storage.client.cluster.tablets import Tablet, TabletServer
from kudu_storage.common.protos import message_class
from kudu_storage.errors import RpcError
from kudu_storage.rpc.proxy import Answer, CallOptions
from kudu_storage.schema import types
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.wire_conditions import conditions_field

_TIMEOUT_S = 5.0
_COMMIT_WAIT = 2        # kudu.ExternalConsistencyMode
_IS_DELETED = 18        # kudu.DataType


class Unserved(Exception):
    """The replica did not respond, or responded with an error."""


def call(handle: kudu.Table, server: TabletServer, method: str, request: Any, request_id: bytes = b"") -> Answer:
    async def send() -> Answer:
        proxy = handle.client.cluster.servers.proxy(server.address, TABLET_SERVER)
        return await proxy.call(method, request, CallOptions(_TIMEOUT_S, request_id=request_id))

    try:
        response = handle.client.run(send())
    except RpcError as error:
        raise Unserved(f"{server.address}: {error}") from None
    if response.message.HasField("error"):
        raise Unserved(f"{server.address}: {response.message.error.status.message}")
    return response


def _authorize(handle: kudu.Table, request: Any) -> None:
    if token := handle.client.cluster.authz_token(handle.id):
        request.authz_token.ParseFromString(token)


def scan_replica(handle: kudu.Table, tablet: Tablet, server: TabletServer, columns: Sequence[str],
                 **fields: Any) -> list[tuple]:
    """fields: of a NewScanRequestPB. The rows of a diff scan end with whether they are deleted."""
    request = message_class("kudu.tserver.ScanRequestPB")(new_scan_request={"tablet_id": tablet.id.encode(), **fields})
    new, schema = request.new_scan_request, handle.info.client_schema.project(columns)
    for column in schema:
        replace(column, is_key=False).to_pb(new.projected_columns.add())
    if new.HasField("snap_start_timestamp"):
        new.projected_columns.add(name="is_deleted", type=_IS_DELETED, read_default_value=b"\0")
        schema = Schema((*schema, ColumnSchema("is_deleted", types.BY_NAME["BOOL"], nullable=False)))
    _authorize(handle, new)
    rows = []
    while True:
        response, sidecars = call(handle, server, "Scan", request)
        if (data := response.data).num_rows:
            indirect = sidecars[data.indirect_data_sidecar] if data.HasField("indirect_data_sidecar") else None
            rows += decode_rowwise(schema, data.num_rows, sidecars[data.rows_sidecar], indirect).to_tuples()
        if not response.has_more_results:
            return rows
        request = type(request)(scanner_id=response.scanner_id or request.scanner_id,
                                call_seq_id=request.call_seq_id + 1)


def split_key_range(handle: kudu.Table, tablet: Tablet, server: TabletServer, columns: Sequence[str],
                    chunk_bytes: int) -> list[dict[str, bytes]]:
    """Returns the bounds of each range, as fields of a NewScanRequestPB."""
    request = message_class("kudu.tserver.SplitKeyRangeRequestPB")(
        tablet_id=tablet.id.encode(), target_chunk_size_bytes=chunk_bytes)
    for column in handle.info.client_schema.project(columns):
        column.to_pb(request.columns.add())
    _authorize(handle, request)
    return [{name: getattr(one, name) for name in ("start_primary_key", "stop_primary_key") if one.HasField(name)}
            for one in call(handle, server, "SplitKeyRange", request).message.ranges]


def write_with_commit_wait(handle: kudu.Table, tablet: Tablet, server: TabletServer,
                           operations: Sequence[kudu.WriteOperation]) -> Any:
    """Returns the WriteResponsePB."""
    request = write_request(handle, tablet, operations)
    request.external_consistency_mode = _COMMIT_WAIT
    return call(handle, server, "Write", request).message


def write_request(handle: kudu.Table, tablet: Tablet, operations: Sequence[kudu.WriteOperation]) -> Any:
    batch = RowBatch(handle.info.client_schema)
    for operation in operations:
        batch.add(operation.op, operation.row.values)
    (routed,), _ = Router(1, (), [(b"", b"", (), (0,))]).split(batch)
    request = message_class("kudu.tserver.WriteRequestPB")(
        tablet_id=tablet.id.encode(),
        row_operations={"rows": bytes(routed.rows_data), "indirect_data": bytes(routed.indirect_data)})
    request.schema.ParseFromString(handle.info.client_schema_bytes)
    conditions = {row: one.condition for row, one in enumerate(operations) if one.condition is not None}
    request.MergeFromString(conditions_field(conditions, False))
    _authorize(handle, request)
    return request
