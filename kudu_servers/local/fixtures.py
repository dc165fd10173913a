"""The implementation of pytest_kudu_storage's fixtures. Imported when a test first requests one."""
import contextlib
import itertools
import re
import warnings
from collections.abc import Callable, Generator, Iterator, Mapping
from typing import Any, Final

import pytest

from kudu_servers.local.cluster import LocalCluster
from kudu_servers.local.layout import LocalServer
from kudu_storage.errors import KuduBadStatus, NotFound, ServerFailed
lazy from kudu_servers.local.tables import create_table
lazy from kudu_storage.client import Schema, Table

_LOG_BYTES_SHOWN: Final = 8000      # of each server
_table_numbers = itertools.count(1)


class Clusters:
    """A pytest plugin that holds one process's clusters: the default one, and the last that a mark requested."""

    def __init__(self, engine: str) -> None:
        self._defaults = {"tservers": 3, "masters": 1, "engine": engine, "partitions": True}
        self._running: dict[bool, tuple[dict[str, Any], LocalCluster]] = {}     # by whether it is the default one
        self._log_starts: dict[LocalServer, int] = {}
        # Faults in the default cluster that were injected by fixtures of a wider scope and are still active.
        self._lasting_faults: frozenset[str] = frozenset()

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
        cluster = self._running[is_default][1]
        return cluster if cluster.is_running else cluster.start()

    def lend(self, request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
        """The cluster that the test's marks ask for; the next test gets it without faults."""
        asked: dict[str, Any] = {}
        for mark in request.node.iter_markers("kudu"):      # the closest comes first
            if mark.args:
                pytest.fail("the kudu mark takes only keyword arguments: @pytest.mark.kudu(tservers=5)", pytrace=False)
            asked = {**mark.kwargs, **asked}
        cluster = self.get(asked)
        self._log_starts = {server: server.log_bytes() for server in cluster.servers}
        yield cluster
        restore(cluster)

    def close(self) -> None:
        for _, cluster in self._running.values():
            cluster.close()

    # -- faults that were made through kudu_session_cluster ------------------------------------------------------------
    def _faults(self) -> frozenset[str]:
        return self._running[True][1].faults if True in self._running else frozenset()

    def _undo_stray_faults(self) -> None:
        """Restore the default cluster if it has a fault that no lasting fixture is using."""
        if True in self._running:
            cluster = self._running[True][1]
            if cluster.is_running:
                _warn_of(cluster.crashed())
            if cluster.faults - self._lasting_faults:
                restore(cluster)
            self._lasting_faults &= cluster.faults

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[Any],
                             request: pytest.FixtureRequest) -> Generator[None, Any]:
        before = self._faults()
        yield
        if fixturedef.scope != "function" and (made := self._faults() - before):
            def release() -> None:
                self._lasting_faults -= made

            self._lasting_faults |= made
            request.addfinalizer(release)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self) -> None:
        """Undo the faults that other fixtures left when they ended."""
        self._undo_stray_faults()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_call(self, item: pytest.Item) -> None:
        """Lasting fixtures that end with this test need a working cluster to clean up in."""
        if "kudu_session_cluster" in getattr(item, "fixturenames", ()):
            item.addfinalizer(self._undo_stray_faults)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, Any]:
        report = (yield).get_result()
        if report.failed:
            report.sections += [(f"Captured log of {server.name} ({server.address})", text)
                                for server, start in self._log_starts.items()
                                if (text := server.log(start, _LOG_BYTES_SHOWN))]
        if report.when == "teardown":
            self._log_starts = {}


def restore(cluster: LocalCluster) -> None:
    """Undo a cluster's faults. A crashed server is restarted with a warning, and a closed cluster is started again."""
    if not cluster.is_running:
        cluster.start()
    crashes = cluster.crashed()
    try:
        cluster.restore()
    except Exception:
        cluster.close()     # it is started anew for the next test
        raise
    _warn_of(crashes)


def _warn_of(crashes: list[ServerFailed]) -> None:
    for crash in crashes:
        warnings.warn(str(crash), RuntimeWarning, stacklevel=1)


def table_maker(cluster: LocalCluster, test_name: str) -> Iterator[Callable[..., Table]]:
    """Yields a function like tables.create_table, and then drops the tables, whatever their names are by then, and
    the tables that have taken their names."""
    made: list[Table] = []
    stem = re.sub(r"\W+", "_", test_name, flags=re.ASCII)[:100]

    def make(columns: Mapping[str, str] | Schema, *, name: str | None = None, **options: Any) -> Table:
        made.append(create_table(client, name or f"{stem}_{next(_table_numbers)}", columns, **options))
        return made[-1]

    client = cluster.connect()
    yield make
    restore(cluster)
    with contextlib.suppress(KuduBadStatus):    # rows that the test left in its sessions may be refused
        client.close()
    with cluster.connect() as cleaner:
        names = {table.name for table in made}
        for table in made:
            with contextlib.suppress(NotFound):
                names.add(cleaner.open_table("", table.id).name)
        for name in sorted(names):
            with contextlib.suppress(NotFound):
                # By the masters' default, a deleted table may keep its name from the next test.
                cleaner.soft_delete_table(name, reserve_seconds=0)
