"""The parts on the memory page add up to the resident size."""
import pytest

from kudu_servers.base.process_memory import Usage
from kudu_servers.pages.memory import _parts


@pytest.mark.parametrize("allocated", [0, 30, 500], ids=["another malloc", "all resident", "mostly untouched"])
@pytest.mark.parametrize("rows_bytes", [0, 15, 500])
def test_the_parts_add_up_whatever_is_allocated(rows_bytes, allocated):
    buffers = {"Block cache": 10, "Scanners": 5}
    for usage in None, Usage(100, code=20, objects=20, arenas=10, spare=2, allocated=allocated):
        parts = _parts(rows_bytes, buffers, usage, 100)
        assert sum(parts.values()) == 100 and min(parts.values()) >= 0
        assert rows_bytes > 15 or parts.items() >= {"Unflushed rows": rows_bytes, **buffers}.items()
        assert usage is None or parts["Program code"] == 20
