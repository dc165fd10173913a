"""The fields that are encoded by hand have the bytes that protobuf would write."""
import pytest

from kudu_storage._native.base import bytes_field, field_prefix
from kudu_storage._native.tablet import FailedRow
from kudu_storage.common.protos import pb
from kudu_storage.table.conditions import INCREMENT, Condition
from kudu_storage.table.wire_conditions import conditions_field, verdicts_field

CELLS = ((0, b""), (1, None), (299, bytes(20_000)))
ROW = {"row_index": 128, "cells": [{"column": column, "value": value} for column, value in CELLS]}


@pytest.mark.parametrize("size", [0, 127, 128, 16_384])
def test_a_delimited_field(size):
    data = b"x" * size
    expected = pb.WriteRequestPB(tablet_id=data).SerializeToString()
    assert bytes_field(1, data) == bytes_field(1, memoryview(data)) == field_prefix(1, size) + data == expected


def test_conditions():
    expected = pb.WriteConditionsPB(expectations=[ROW], increments=[0, 70_000], atomic=True)
    field = conditions_field({0: INCREMENT, 128: Condition(CELLS), 70_000: INCREMENT}, True)
    assert field == bytes_field(2001, expected.SerializeToString())
    assert conditions_field({}, False) == b""


@pytest.mark.parametrize("is_aborted", [False, True])
def test_verdicts(is_aborted):
    response = pb.WriteResponsePB(per_row_errors=[{"row_index": 300, "error": {"code": 4, "message": "größer"}}])
    verdicts = pb.WriteVerdictsPB(values=[ROW], aborted=is_aborted)
    field = verdicts_field([FailedRow(300, 4, "größer", b"")], {128: CELLS}, is_aborted)
    assert field == bytes_field(2002, response.SerializeToString() + verdicts.SerializeToString())
