"""A service that writes numbers into a log or a table, and uses a repository."""
import itertools
import os
import re
import shlex
import shutil
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from click.testing import CliRunner
from support.waiting import wait_until

from kudu_storage import Log, Tablet, archive, schema_of
from kudu_storage.cli.main import root

SCHEMA = schema_of({"id": "int64 key"})
_OUTPUTS = itertools.count()


def moment() -> datetime:
    """Return a time that is after all earlier writes, and before all later ones."""
    first = datetime.now(UTC)
    wait_until(lambda: datetime.now(UTC) > first, "the clock")
    return datetime.now(UTC)


def log_of(store):
    return store if isinstance(store, Log) else store.log


def run_advised(text: str) -> list[str]:
    """Run the first command in a message as it is printed, and return its words."""
    words = shlex.split(re.search(r"`(kudu-storage [^`]*)`", text)[1])
    done = CliRunner().invoke(root, words[1:], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return words[1:]


def flip(path: Path, offset: int | None = None) -> None:
    data = bytearray(path.read_bytes())
    data[len(data) // 2 if offset is None else offset] ^= 1
    path.write_bytes(data)


@dataclass(frozen=True)
class Service:
    kind: str
    path: str = "shop"
    location: str = "safe"
    key: bytes | None = None

    def at(self, path: str) -> Service:
        return replace(self, path=path)

    def open(self, **options):
        os.makedirs(os.path.dirname(self.path) or ".", exist_ok=True)
        options = {"archive": self.location, "key": self.key, **options}
        return Log.open(self.path, create=True, **options) if self.kind == "log" \
            else Tablet.open(self.path, create=SCHEMA, **options)

    def add(self, store, number: int) -> None:
        if self.kind == "log":
            store.append(b"%d" % number).wait()
        else:
            store.insert({"id": number})

    def write(self, *numbers: int, **options) -> None:
        with self.open(**options) as store:
            for number in numbers:
                self.add(store, number)

    def numbers(self, **options) -> list[int]:
        if self.kind == "log":
            with Log.open(self.path, read_only=True, key=self.key) as log:
                return [int(bytes(payload)) for payload in log.payloads()]
        with Tablet.open(self.path, read_only=True, key=self.key, **options) as tablet:
            return sorted(number for number, in tablet.scan().read_all_tuples())

    def back_up(self, **options) -> archive.BackupReport:
        return archive.backup(self.path, self.location, key=self.key, **options)

    def days(self, *numbers: int) -> list[str]:
        """Write each number and back up after it. Returns the ids of the backups."""
        return [self.write(number) or self.back_up().backup.id for number in numbers]

    def lose(self) -> None:
        shutil.rmtree(self.path)

    def restored(self, out: str | None = None, name: str = "shop", **options) -> list[int]:
        out = out or f"out-{next(_OUTPUTS)}"
        archive.restore(self.location, name, out, **{"key": self.key, "surviving": False, **options})
        return self.at(out).numbers()

    def problems(self, **options) -> str:
        return "\n".join(problem for report in archive.check(self.location, key=self.key, **options)
                         for problem in report.problems)

    def files(self, pattern: str = "*") -> list[Path]:
        return sorted(path for path in Path(self.location).rglob(pattern) if path.is_file())
