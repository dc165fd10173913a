"""What the processes report, in the order in which it happened. The file is on no simulated disk."""
import json
import os
from collections.abc import Iterator
from typing import Any

from sim.cluster.world import now


class Events:
    def __init__(self, path: str) -> None:
        self.path = path
        self._fd = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT)
        self._read_bytes = 0

    def add(self, kind: str, *values: object) -> None:
        """`kind` is the name of the method of `History` that takes the time and the values."""
        os.write(self._fd, json.dumps([kind, now(), *values]).encode() + b"\n")

    def take(self) -> Iterator[list[Any]]:
        """Yield the events that were added since the last call."""
        data = os.pread(self._fd, os.fstat(self._fd).st_size - self._read_bytes, self._read_bytes)
        self._read_bytes += len(data)
        return map(json.loads, data.splitlines())
