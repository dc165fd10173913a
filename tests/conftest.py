"""Child processes of tests import the same kudu_storage as the tests, not whatever the current directory holds."""
import os
import signal
from pathlib import Path

import hypothesis
from hypothesis.internal.conjecture import junkdrawer
from support.effort import EFFORT, tries
from support.real_kudu import oracle
from support.real_kudu.fork_server import ForkServer

import kudu_storage

pytest_plugins = [f"support.plugins.{name}"
                  for name in ("bytecode", "crash_counts", "durations", "encrypted", "late", "timeouts", "tiers",
                               "sample", "forked", "parallel")]

os.environ["PYTHONPATH"] = str(Path(kudu_storage.__file__).parents[1])
os.environ["PYTHONSAFEPATH"] = "1"
os.environ["PYTHONWARNINGS"] = "ignore:This process:DeprecationWarning"     # Their forks too; see pyproject.toml.

# No test cuts a real server's power, and its syncs hold up those of all other tests. It would also compile each scan's
# projection, which takes longer than the scans here.
oracle.REAL_FLAGS += ["--never_fsync", "--mrs_use_codegen=false"]
oracle.FORK_SERVER = ForkServer()

# How long an example takes says more of the machine than of the code. The usual run is seeded, as it is in CI.
hypothesis.settings.register_profile("untimed", deadline=None, derandomize=EFFORT <= 1, max_examples=tries(100),
                                     suppress_health_check=[hypothesis.HealthCheck.too_slow])
hypothesis.settings.load_profile("untimed")
# Otherwise it times each garbage collection in a callback, which swallows the KeyboardInterrupt of a later test.
junkdrawer._gc_initialized = True

# A shell's background jobs ignore Ctrl-C, which tests send to themselves.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
