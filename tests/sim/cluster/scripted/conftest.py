"""Runs each test function of this directory on the simulated kernel, in a fork of one worker."""
import inspect
import os
import pickle
from collections.abc import Iterator

import pytest

from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.runner import Runner
from sim.cluster.script import OWN_FIXTURES
from sim.cluster.timeline import readable

SEED = int(os.environ.get("KUDU_STORAGE_SCRIPT_SEED", "0"))
TIMELINE_LINES = 60


@pytest.fixture(scope="session", autouse=True)
def script_runner() -> Iterator[Runner]:
    with Runner(runs_scripts=True) as runner:
        yield runner


@pytest.fixture
def cluster() -> SimulatedCluster:
    """One master and three tablet servers. The test gets it started. Override or parametrize it for another cluster."""
    return SimulatedCluster()


@pytest.fixture
def client(cluster: SimulatedCluster) -> None:
    """The test gets a client of `cluster`."""


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool:
    function, values = pyfuncitem.obj, pyfuncitem.funcargs
    arguments = {name: None if name in OWN_FIXTURES else values[name]
                 for name in inspect.signature(function).parameters}
    result = values["script_runner"].run_script(pickle.dumps((function, arguments, values.get("cluster"))), SEED)
    pyfuncitem.user_properties += [("cpu_s", result.cpu_s), ("digest", result.digest)]
    if result.violation is not None:
        timeline = list(readable(result.timeline))[-TIMELINE_LINES:]
        pytest.fail("\n".join([result.violation, f"The end of the timeline, with seed {SEED}:", *timeline]),
                    pytrace=False)
    return True
