"""The process in which `master add` runs the new master. It never outlives the command."""
import ctypes
import signal
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Self

from kudu_storage.client.cluster import statuses
from kudu_storage.errors import KuduTimedOut

_PR_SET_PDEATHSIG: Final = 1
_STOP_S: Final = 30.0
_LOG_LINES_SHOWN: Final = 5


class MasterProcess:
    """A context manager that runs `master run` with these flags, by this package or by Kudu's program `kudu`."""

    def __init__(self, kudu: Path | None, flags: Sequence[str]) -> None:
        program = [sys.executable, "-P", "-m", "kudu_storage"] if kudu is None else [str(kudu.absolute())]
        self._command = [*program, "master", "run", *flags]

    def __enter__(self) -> Self:
        prctl, kill = ctypes.CDLL(None).prctl, ctypes.c_ulong(signal.SIGKILL)
        self._log = tempfile.TemporaryFile("a+", errors="backslashreplace")
        self._process = subprocess.Popen(self._command, stdin=subprocess.DEVNULL, stdout=self._log, stderr=self._log,
                                         preexec_fn=lambda: prctl(_PR_SET_PDEATHSIG, kill))
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        with self._log:
            if isinstance(error, KuduTimedOut):
                error.advice = ("run the command again with a larger --wait_secs, or `master remove` the new master "
                                f"and start over with empty directories; {self._last_lines()}")
            self._process.terminate()
            try:
                self._process.wait(_STOP_S)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait()

    def check(self) -> None:
        """Raise ClusterError with the end of the master's output if it has exited."""
        if (code := self._process.poll()) is not None:
            raise statuses.cluster_error(statuses.RUNTIME_ERROR, "Failed to bring up new master: it exited with "
                                         f"{code}, and {self._last_lines()}")

    def _last_lines(self) -> str:
        self._log.seek(0)
        return "its output ends with:" + "".join(f"\n  {line.rstrip()}" for line in deque(self._log, _LOG_LINES_SHOWN))
