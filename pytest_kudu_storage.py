"""The pytest plugin of kudu-storage: the fixtures `kudu_cluster` and `kudu_table` (docs/testing.md).

pytest loads it in every run of every project beside it. So it stands outside the three packages, imports nothing of
them before a fixture is used, and has no hook that runs for each test. PYTEST_DONT_REWRITE
"""
from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from kudu_servers.local.cluster import LocalCluster
    from kudu_servers.local.fixtures import Clusters
    from kudu_storage.client import Table


class _AsInstalled:
    """pytest rewrites the asserts of all packages that come with a plugin. For ours that would take seconds."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        package = name.partition(".")[0]
        if not path or package not in ("kudu_storage", "consensus", "kudu_servers"):
            return None
        ours = os.path.join(os.path.dirname(os.path.realpath(__file__)), package, "")
        is_ours = os.path.join(os.path.realpath(path[0]), "").startswith(ours)      # a project may have its own
        return PathFinder.find_spec(name, path) if is_ours else None


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    finder = _AsInstalled()
    sys.meta_path.insert(0, finder)
    early_config.add_cleanup(lambda: sys.meta_path.remove(finder) if finder in sys.meta_path else None)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("kudu-storage").addoption(
        "--kudu-engine", choices=("ours", "real"), default="ours",
        help="servers of kudu_cluster: kudu-storage's (default), or Apache Kudu's from KUDU_BIN_DIR or the PATH")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "kudu(tservers=3, masters=1, engine='ours', flags={}, ...): the cluster that "
                                       "kudu_cluster gives; takes the arguments of kudu_servers.local.LocalCluster")


@pytest.fixture(scope="session")
def _kudu_clusters(pytestconfig: pytest.Config) -> Iterator[Clusters]:
    from kudu_servers.local.fixtures import Clusters

    clusters = Clusters(pytestconfig.getoption("kudu_engine"))
    pytestconfig.pluginmanager.register(clusters)
    yield clusters
    pytestconfig.pluginmanager.unregister(clusters)
    clusters.close()


@pytest.fixture
def kudu_cluster(_kudu_clusters: Clusters, request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    """A running Kudu cluster. Tests share it; what one kills, pauses or partitions is restored after it."""
    yield from _kudu_clusters.lend(request)


@pytest.fixture(scope="session")
def kudu_session_cluster(_kudu_clusters: Clusters) -> LocalCluster:
    """The kudu_cluster of tests without a mark, for fixtures that last longer than one test.

    Faults are undone when the test or the fixture that made them ends.
    """
    return _kudu_clusters.get({})


@pytest.fixture
def kudu_table(kudu_cluster: LocalCluster, request: pytest.FixtureRequest) -> Iterator[Callable[..., Table]]:
    """Makes tables that are dropped after the test: kudu_table({"id": "int64 key", "v": "string"}, buckets=2).

    The columns are a dict as for schema_of(), or a Schema. `buckets` is the number of hash partitions of the key. The
    other arguments are `name`, `replicas` and `partitioning`. A table that has taken the name is dropped too.
    """
    from kudu_servers.local.fixtures import table_maker

    yield from table_maker(kudu_cluster, request.node.name)
