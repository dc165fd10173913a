"""A native object is copied and pickled whole, or refuses. Cython's own pickling takes a pointer to bytes for text."""
import copy
import importlib
import pickle

import pytest
from tidy.native_modules import EXTENSIONS

from kudu_storage import Log
from kudu_storage._native.wal import operations

PAYLOADS = [b"before\0behind" * 9, b""]
WAYS = [copy.copy, copy.deepcopy, lambda value: pickle.loads(pickle.dumps(value))]


def fields(entry):
    return entry.op_id, entry.timestamp, entry.op_type, entry.is_user, bytes(entry)


@pytest.mark.parametrize("copied", WAYS)
def test_entries_and_operations_are_copied_whole(copied, tmp_path):
    with Log.open(tmp_path, create=True) as log:
        token = log.append_many(PAYLOADS).wait()
        entries = list(log.read())
        assert [op.payload for op in map(copied, operations(log.writer.cached(1), 1, 2))] == PAYLOADS
        with pytest.raises(TypeError, match="cannot pickle"):
            copied(token)
    with Log.open(tmp_path) as log:
        entries += [*log.read(), log.get(1), log.get(2)]
    copies = [copied(entry) for entry in entries]
    assert [fields(entry) for entry in copies] == [fields(entry) for entry in entries]
    assert [bytes(entry) for entry in copies] == PAYLOADS * 3


def test_only_classes_without_pointers_are_pickled_by_cython():
    found = {name.removeprefix("__pyx_unpickle_") for module in EXTENSIONS
             for name in vars(importlib.import_module(module)) if "__pyx_unpickle_" in name}
    assert found - {"Enum"} == {"Durations", "Operation"}
