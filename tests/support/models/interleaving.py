"""Lets another writer come between a statement's read and its write."""
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from kudu_storage.table.row_changes import Statement


def before_requests(monkeypatch: pytest.MonkeyPatch, *writes: Callable[[], object]) -> None:
    """Run one of the writes before each of the next requests of statements, in a thread of its own."""
    left, requests = list(writes), Statement.requests

    def late(*arguments):
        for request in requests(*arguments):
            if left:
                with ThreadPoolExecutor(1) as pool:
                    pool.submit(left.pop(0)).result()
            yield request

    monkeypatch.setattr(Statement, "requests", late)
