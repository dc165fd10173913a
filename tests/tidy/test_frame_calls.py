"""The Python calls for a frame of pandas or polars, which the simulated kernel of test_hot_paths.py cannot import."""
import datetime
import gc
import sys
from uuid import UUID

import pytest

from kudu_storage import schema_of
from kudu_storage.schema.frames import exported, source_of

pytestmark = [pytest.mark.slow, pytest.mark.frames]
ROWS = 2000


def calls_for(frame, kind):
    schema, events = schema_of({"k": "int64 key", "v": kind}), []
    exported(source_of(frame, schema))
    gc.collect()
    sys.setprofile(lambda frame, event, argument: events.append(event))
    try:
        exported(source_of(frame, schema))
    finally:
        sys.setprofile(None)
    return events.count("call") + events.count("c_call")


def test_pandas_objects_take_no_python_per_row():
    pandas = pytest.importorskip("pandas")
    for kind, value in [("string", "a"), ("binary", b"a"), ("int64", 1), ("bool", True), ("date", datetime.date.max),
                        ("timestamp", datetime.datetime(2026, 3, 14)), ("timestamp", pandas.Timestamp(2026, 3, 14))]:
        assert calls_for(pandas.DataFrame({"v": [None, *[value] * ROWS]}, dtype=object), kind) < 200, value


def test_polars_objects_take_no_python_per_row():
    polars = pytest.importorskip("polars")
    assert calls_for(polars.DataFrame({"v": ["a"] * ROWS}), "string") < 12
    assert calls_for(polars.DataFrame({"v": [UUID(int=0)] * ROWS}), "string") < ROWS / 2
