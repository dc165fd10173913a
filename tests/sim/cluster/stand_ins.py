"""The few library functions that the simulation replaces in Python, because the kernel cannot."""
import fcntl
import functools
import itertools
import os
import platform
import random
import socket
import time
from collections.abc import Callable

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from kudu_servers.base import lifecycle, memory
from kudu_storage._native import tablet as native_tablet
from kudu_storage.common.process import machine_cores
from kudu_storage.tablet.scans import served_scan

_CPUS = {0, 1}
_EXPONENT = 65537
_PRIMES = [(3 << 1022) + offset for offset in (1037, 1697, 1937, 2087, 2197)]


def _rsa_key(p: int, q: int) -> rsa.RSAPrivateKey:
    d = pow(_EXPONENT, -1, (p - 1) * (q - 1))
    numbers = rsa.RSAPrivateNumbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p),
                                    rsa.RSAPublicNumbers(_EXPONENT, p * q))
    return numbers.private_key(unsafe_skip_rsa_key_validation=True)


def _statvfs(path: str | int | os.PathLike[str], of_disk: Callable[..., os.statvfs_result] = os.statvfs
             ) -> os.statvfs_result:
    """The kernel reports a disk's space for any path on it. A server relies on an error once its directory is gone."""
    os.stat(path)
    return of_disk(path)


def _flock(file: int, operation: int, flock: Callable[[int, int], None] = fcntl.flock) -> None:
    """A thread that waits in the real kernel would keep the turn from the lock's holder."""
    while True:
        try:
            return flock(file, operation | fcntl.LOCK_NB)
        except BlockingIOError:
            if operation & fcntl.LOCK_NB:
                raise
        time.sleep(0.001)


def install() -> None:
    # The simulation is pinned to one CPU, and the sizes of thread pools must not depend on the machine.
    os.sched_getaffinity = lambda _: _CPUS
    os.cpu_count = os.process_cpu_count = lambda: len(_CPUS)
    # Nor may anything else that the product asks the machine for.
    machine_cores._quota = lambda: len(_CPUS)
    memory.default_budget_bytes = memory.machine_bytes = lambda: 1 << 30
    lifecycle.ProcessMemory = lambda: None
    served_scan.RESIDENT_BYTES_MAX = 0      # what the kernel has cached
    native_tablet.RESIDENT_BYTES_MAX = 1     # likewise
    os.statvfs, fcntl.flock = _statvfs, _flock
    platform.node = socket.gethostname
    # Generating and validating an RSA key takes as much CPU time as a minute of the whole cluster.
    keys = [_rsa_key(*primes) for primes in itertools.combinations(_PRIMES, 2)]
    rsa.generate_private_key = lambda *_: random.choice(keys)
    serialization.load_der_private_key = functools.partial(serialization.load_der_private_key,
                                                           unsafe_skip_rsa_key_validation=True)
