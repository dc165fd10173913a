"""Histories of single-row operations, judged for linearizability by Porcupine (porcupine/main.go has the model)."""
import hashlib
import json
import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from support.real_kudu import oracle

from soak.harness import Broken

ABSENT = 0      # the value of a row that does not exist
SOURCES = Path(__file__).with_name("porcupine")


class Operation(NamedTuple):
    client: int
    kind: str       # insert, upsert, update, delete, read, swap (compare-and-swap), or "maybe swap" without a response
    key: int
    value: int      # written or read; ABSENT for a delete
    refused: bool   # the key was present for an insert, or absent for an update or a delete
    began: int
    ended: int
    expected: int = ABSENT      # the value that a swap replaces


class NoChecker(Exception):
    """Porcupine cannot be had on this machine."""


def checker() -> Path:
    """The program, built once for each version of its sources and kept beside the real Kudu. Raises NoChecker."""
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in sorted(SOURCES.iterdir()))).hexdigest()
    program = oracle.cache_dir().with_name(f"porcupine-{digest[:16]}")
    if program.exists():
        return program
    if shutil.which("go") is None:
        raise NoChecker("needs Go, to build Porcupine")
    fetched = subprocess.run(["go", "mod", "download"], cwd=SOURCES, capture_output=True, text=True, timeout=300)
    if fetched.returncode != 0:
        raise NoChecker(f"needs Porcupine, which Go could not fetch: {fetched.stderr.strip()}")
    unfinished = program.with_suffix(f".{os.getpid()}")
    # Without optimisation Go's own library compiles faster, which takes far longer than any judging.
    subprocess.run(["go", "build", "-gcflags=all=-N -l", "-buildvcs=false", "-o", unfinished], cwd=SOURCES, check=True,
                   env={**os.environ, "CGO_ENABLED": "0"}, timeout=900)
    return unfinished.replace(program)


def require_linearizable(history: Sequence[Operation], directory: Path) -> None:
    """Raises Broken, and leaves the history and a picture of it in the directory. Raises NoChecker."""
    text = json.dumps([operation._asdict() for operation in history])
    judged = subprocess.run([checker(), directory], input=text, stdout=subprocess.PIPE, text=True, check=True)
    verdicts = json.loads(judged.stdout)
    if verdicts != {str(operation.key): "Ok" for operation in history}:
        (directory / "history.json").write_text(text)
        raise Broken(f"the history is not found linearizable; by key: {verdicts}")
