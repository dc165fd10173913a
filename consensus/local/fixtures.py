"""What stands behind the fixtures of pytest_kudu_storage. Imported when a test first asks for one."""
from __future__ import annotations

import contextlib
import itertools
import re
import warnings
from collections.abc import Callable, Generator, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

import pytest

from consensus.local.cluster import LocalCluster
from consensus.local.layout import LocalServer
from kudu_storage.errors import NotFound

if TYPE_CHECKING:
    from kudu_storage.client import Schema, Table

_LOG_BYTES_SHOWN: Final = 8000      # of each server
_table_numbers = itertools.count(1)


class Clusters:
    """Those of one pytest process: the default one, and the latest that a mark has asked for. A plugin of pytest."""

    def __init__(self, engine: str) -> None:
        self._defaults = {"tservers": 3, "masters": 1, "engine": engine, "partitions": True}
        self._running: dict[bool, tuple[dict[str, Any], LocalCluster]] = {}     # by whether it is the default one
        self._log_starts: dict[LocalServer, int] = {}

    def get(self, asked: Mapping[str, Any]) -> LocalCluster:
        options = {**self._defaults, **asked}
        is_default = options == self._defaults
        if is_default in self._running and self._running[is_default][0] != options:
            self._running.pop(is_default)[1].close()
        if is_default not in self._running:
            try:
                cluster = LocalCluster(**options)
            except NotFound as missing:
                if "engine" not in asked:       # a run with --kudu-engine=real must not pass by skipping all
                    raise
                pytest.skip(f"needs Apache Kudu's servers: {missing}")
            self._running[is_default] = options, cluster.start()
        return self._running[is_default][1]

    def lend(self, request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
        """The cluster that the test's marks ask for; the next test gets it without faults."""
        asked: dict[str, Any] = {}
        for mark in request.node.iter_markers("kudu"):      # the closest comes first
            if mark.args:
                pytest.fail("the mark takes keywords: @pytest.mark.kudu(tservers=5)", pytrace=False)
            asked = {**mark.kwargs, **asked}
        cluster = self.get(asked)
        self._log_starts = {server: server.log_bytes() for server in cluster.servers}
        yield cluster
        try:
            restore(cluster)
        except Exception:       # the next test gets a new one
            self._running = {key: kept for key, kept in self._running.items() if kept[1] is not cluster}
            cluster.close()
            raise

    def close(self) -> None:
        for _, cluster in self._running.values():
            cluster.close()

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, Any, None]:
        report = (yield).get_result()
        if report.failed:
            report.sections += [(f"Captured log of {server.name} ({server.address})", text)
                                for server, start in self._log_starts.items()
                                if (text := server.log(start, _LOG_BYTES_SHOWN))]
        if report.when == "teardown":
            self._log_starts = {}


def restore(cluster: LocalCluster) -> None:
    """A server that has ended unasked is started again, but not in silence."""
    crashes = cluster.crashed()
    cluster.restore()
    for crash in crashes:
        warnings.warn(str(crash), RuntimeWarning, stacklevel=1)


def table_maker(cluster: LocalCluster, test_name: str) -> Iterator[Callable[..., Table]]:
    """Yields a function like tables.create_table, and then drops the tables, whatever their names are by then."""
    from consensus.local.tables import create_table

    made: list[Table] = []
    stem = re.sub(r"\W+", "_", test_name, flags=re.ASCII)[:100]

    def make(columns: Mapping[str, str] | Schema, *, name: str | None = None, **options: Any) -> Table:
        made.append(create_table(client, name or f"{stem}_{next(_table_numbers)}", columns, **options))
        return made[-1]

    with cluster.connect() as client:
        yield make
        restore(cluster)
    with cluster.connect() as cleaner:      # the test may have closed the other one
        for table in made:
            with contextlib.suppress(NotFound):
                # By the masters' default, a deleted table may keep its name from the next test.
                cleaner.soft_delete_table(cleaner.open_table("", table.id).name, reserve_seconds=0)
