"""Requests as a client and a master send them to a tablet server, made by hand."""
import struct
from dataclasses import replace

from kudu_storage.common.protos import message_class
from kudu_storage.schema import types
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import ColumnSchema, Schema

TABLET = "ab" * 16
INT64, STRING = types.BY_NAME["INT64"], types.BY_NAME["STRING"]
SCHEMA = Schema((ColumnSchema("k", INT64, is_key=True, id=0), ColumnSchema("v", STRING, nullable=True, id=1)))
NUMBERED = Schema((SCHEMA.columns[0], ColumnSchema("auto_incrementing_id", INT64, is_key=True, id=2,
                                                   auto_incrementing=True), SCHEMA.columns[1]))


def wider(schema, name):
    return Schema((*schema, ColumnSchema(name, INT64, nullable=True, id=max(c.id for c in schema) + 1)))


def write_request(operations, schema=SCHEMA, tablet_id=TABLET, **fields):
    """operations: (type, cells), a cell being a number, text, None for NULL or ... for unset. Nothing is checked."""
    request = message_class("kudu.tserver.WriteRequestPB")(tablet_id=tablet_id.encode(), **fields)
    Schema(tuple(replace(column, id=None) for column in schema)).to_pb(request.schema)
    rows, indirect, width = bytearray(), bytearray(), (len(schema) + 7) // 8
    for kind, cells in operations:
        rows += bytes([kind]) + sum(1 << i for i, cell in enumerate(cells) if cell is not ...).to_bytes(width, "little")
        if any(column.nullable for column in schema):
            rows += sum(1 << i for i, cell in enumerate(cells) if cell is None).to_bytes(width, "little")
        for cell in cells:
            if isinstance(cell, str):
                rows += struct.pack("<QQ", len(indirect), len(cell.encode()))
                indirect += cell.encode()
            elif isinstance(cell, int):
                rows += struct.pack("<q", cell)
    request.row_operations.rows, request.row_operations.indirect_data = bytes(rows), bytes(indirect)
    return request


def inserts(*rows, **more):
    return write_request([(RowOp.INSERT, row) for row in rows], **more)


def request_id(number, first_incomplete=0, client="c"):
    return message_class("kudu.rpc.RequestIdPB")(client_id=client, seq_no=number, attempt_no=0,
                                                 first_incomplete_seq_no=first_incomplete).SerializeToString()


def alter_request(schema, version, **fields):
    request = message_class("kudu.tserver.AlterSchemaRequestPB")(tablet_id=TABLET.encode(), schema_version=version,
                                                                 schema={}, **fields)
    schema.to_pb(request.schema)
    return request


def fill_config(config, members):
    """members: addresses by uuid, all voters."""
    config.opid_index = -1
    for uuid, address in members.items():
        host, _, port = address.rpartition(":")
        config.peers.add(permanent_uuid=uuid.encode(), member_type=1, last_known_addr={"host": host, "port": int(port)})
