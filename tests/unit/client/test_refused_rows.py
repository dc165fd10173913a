"""Errors of refused rows name their keys, whatever the keys are of."""
import pytest

from kudu_storage._native.rows import RowBatch
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.writer import Refused
from kudu_storage.client.refused_rows import refused_rows
from kudu_storage.errors import RowExists, RowInvalid, RowNotFound
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.row_values import UNSET
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME


def table(*keys: ColumnSchema) -> TableInfo:
    schema = Schema((*keys, ColumnSchema("v", BY_NAME["STRING"], nullable=True)))
    return TableInfo("1", "t", schema, PartitionSchema(schema, (), ()), 1)


def key(name: str, kind: str, **settings: bool) -> ColumnSchema:
    return ColumnSchema(name, BY_NAME[kind], is_key=True, **settings)


@pytest.mark.parametrize("op", [RowOp.INSERT, RowOp.UPSERT, RowOp.UPDATE, RowOp.DELETE])
def test_each_refused_row_is_named_by_its_key(op: RowOp) -> None:
    info = table(key("s", "STRING"), key("n", "INT32"))
    batch = RowBatch(info.client_schema)
    for number in range(100):
        batch.add(op, (f"ä\0{number}", -number, *(() if op is RowOp.DELETE else ("x" * number,))))
    errors = refused_rows(info, batch, [Refused(70, 6, "there"), Refused(3, 1, "gone"), Refused(99, 4, "no")], op)
    assert [type(error) for error in errors] == [RowNotFound, RowExists, RowInvalid]
    assert [error.key for error in errors] == [{"s": f"ä\0{number}", "n": -number} for number in (3, 70, 99)]
    assert refused_rows(info, batch, [], op) == []


def test_a_row_without_a_whole_key_has_none() -> None:
    info = table(key("n", "INT32"), key("auto_incrementing_id", "INT64", auto_incrementing=True))
    batch = RowBatch(info.client_schema)
    batch.add(RowOp.INSERT, [{"n": 5, "v": "x"}.get(name, UNSET) for name in info.client_schema.names])
    (error,) = refused_rows(info, batch, [Refused(0, 4, "no")], RowOp.INSERT)
    assert error.key is None and str(error) == "insert: no"
