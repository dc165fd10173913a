"""The fixture `duckdb` for all tests of SQL. The full tier repeats each on the fallback for a later DuckDB."""
from collections.abc import Iterator
from typing import Any

import pytest

from kudu_storage.table.sql import duckdb_protocol
from kudu_storage.table.sql.spare_cursors import SpareCursors


@pytest.fixture(params=["installed", pytest.param("later", marks=pytest.mark.slow)])
def duckdb(request: pytest.FixtureRequest) -> Iterator[Any]:
    """The module. The later release has one more member in its private class for sources."""
    module = pytest.importorskip("duckdb")
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "later":
            patch.setattr(module._sources.ArrowScanSource, "is_sorted", False, raising=False)
            patch.setattr(SpareCursors, "take", lambda *_: None)        # they have the views of the installed release
        duckdb_protocol._is_as_expected.cache_clear()
        assert (duckdb_protocol.scan_base() is None) == (request.param == "later")
        yield module
    duckdb_protocol._is_as_expected.cache_clear()
