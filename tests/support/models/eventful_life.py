"""The life of a tablet or a log among operators, who look into backups, run drills, expire and forget options.

After each event, rebuilds and restores are compared with the model. At a fork they are right or refused. Otherwise, and
with the right branch, they must succeed, unless segments have expired or release 0.5.0 has truncated the log.
"""
import abc
import contextlib
import copy
import random
import shutil
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from support.files.encryption import forget_keys
from support.models.recovery_model import Life, rows_in

from kudu_storage import Log, archive, backup_directory, rebuild
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.errors import CorruptionError, DirectoryOutdated, InvalidArgument


class State(NamedTuple):
    """The content at a hybrid time, or at the end, with the backups and the branch of then."""

    at: int | None
    content: Any
    backups: list[Path]
    branch: str


class EventfulLife(abc.ABC):
    def __init__(self, root: Path, luck: random.Random, key: bytes | None) -> None:
        self.root, self.random, self.key = root, luck, key
        self.live, self.archive = root / "live", root / "archive"
        self.backups: list[Path] = []
        self.states: list[State] = []
        self.events: list[str] = []
        self.outcomes: Counter[str] = Counter()
        self.branch = ""
        self.has_fork = self.has_stored_backup = False
        self.lost_backups: set[Path] = set()    # those that the archive need not continue

    @abc.abstractmethod
    def open(self, path: Path, **options: Any) -> Any: ...

    @abc.abstractmethod
    def work(self, store: Any) -> None:
        """Change the store and the model."""

    @abc.abstractmethod
    def content(self) -> Any: ...

    @abc.abstractmethod
    def content_in(self, path: Path) -> Any: ...

    def live_through(self, count: int, more: Sequence[Callable[[], None]] = ()) -> None:
        events = [self.serve, self.look_into_backup, self.drill, self.choose, self.move, self.forget_option,
                  self.store_backup, self.expire, *more]
        self.serve()
        backup_directory(self.live, self.new_backup(), key=self.key)
        self.store_backup()
        for event in self.random.sample([*more, *self.random.choices(events, k=count)], count + len(more)):
            self.events.append(event.__name__)
            event()
            self.check(State(None, self.content(), self.backups, self.branch))
            self.check(self.random.choice(self.states))
        for state in self.states:
            self.check(state)
        assert self.outcomes["right"], self.outcomes

    def new_backup(self) -> Path:
        self.backups.append(self.root / f"backup-{len(self.backups)}")
        return self.backups[-1]

    # -- events --------------------------------------------------------------------------------------------------------
    def serve(self, rounds: int = 3) -> None:
        with self.open(self.live) as store:
            log = getattr(store, "log", store)
            for number in range(rounds + 1):
                if number:
                    self.work(store)
                    if self.random.random() < 0.3:
                        store.backup(self.new_backup())
                log.flush_archive()
                self.branch = log.stats()["archive"]["timeline"]
                if number:
                    self.states.append(State(from_micros(time.time_ns() // 1000), self.content(), list(self.backups),
                                             self.branch))
                if self.random.random() < 0.5:
                    log.gc()

    def store_backup(self) -> None:
        archive.backup(self.live, self.archive, name="service", key=self.key)
        self.has_stored_backup = True
        self.serve(1)

    def expire(self) -> None:
        archive.expire(self.archive, keep=self.random.randint(1, 2), key=self.random.choice([self.key, None]))
        self.lost_backups.update(self.backups)

    def look_into_backup(self) -> None:
        with self.open(self.random.choice(self.backups), archive=None) as backup:
            backup.flush()
            if hasattr(backup, "compact"):
                backup.compact()
                backup.log.gc()

    def drill(self) -> None:
        path = self.root / f"drill-{len(self.events)}"
        with self.open(shutil.copytree(self.random.choice([self.live, *self.backups[-2:]]), path)) as store:
            log = getattr(store, "log", store)
            for _ in range(self.random.randrange(4)):
                if log is not store:
                    store.upsert({"id": self.random.randrange(60), "text": "drill"})
                    store.flush()
                else:
                    log.truncate_after(self.random.randint(min(log.first_index, log.last.index), log.last.index))
                    log.append(b"drill").wait()
                log.flush_archive()
                log.gc()
        if self.random.random() < 0.3:
            with pytest.raises(DirectoryOutdated):
                archive.backup(path, self.archive, name="service", key=self.key)
        self.has_fork = True

    def choose(self) -> None:
        archive.choose(self.archive, self.branch, key=self.key)
        self.has_fork = False

    def move(self) -> None:
        shutil.copytree(self.live.rename(self.root / "old"), self.live)
        shutil.rmtree(self.root / "old")
        self.serve(1)
        self.has_fork = True

    def forget_option(self) -> None:
        for _ in range(2):
            with self.open(self.live, archive=None) as store:
                self.work(store)
                getattr(store, "log", store).gc()
        self.serve(0)

    # -- checks --------------------------------------------------------------------------------------------------------
    def check(self, state: State) -> None:
        is_certain = state.at is None and self.has_stored_backup and not self.has_fork
        self.compare(lambda out: archive.restore(self.archive, "service", out, at=state.at, key=self.key,
                                                 surviving=self.random.random() < 0.5, accept_loss=self.has_fork),
                     state, "the repository", () if is_certain else (CorruptionError, InvalidArgument))
        if not state.backups:
            return
        backup = self.random.choice(state.backups)
        for branch in None, state.branch:
            def attempt(out: Path, branch: str | None = branch) -> None:
                rebuild(backup, out, archive=self.archive, at=state.at, key=self.key, branch=branch,
                        allow_short_log=state.at is not None and backup not in self.lost_backups)

            may_ask = branch is None and (self.has_fork or state.at is not None)
            if self.compare(attempt, state, f"{backup.name} on branch {branch}",
                            (CorruptionError, InvalidArgument) if backup in self.lost_backups
                            else (InvalidArgument,) if may_ask else ()):
                break

    def compare(self, attempt: Callable[[Path], object], state: State, what: str,
                refusals: tuple[type[Exception], ...]) -> bool:
        """Return False if the attempt is refused."""
        out = self.root / "rebuilt"
        shutil.rmtree(out, ignore_errors=True)
        forget_keys()
        print(f"{what} at {state.at}, after {self.events}")
        with contextlib.suppress(*refusals):
            attempt(out)
        self.outcomes["right" if out.exists() else "refused"] += 1
        assert not out.exists() or self.content_in(out) == state.content
        return out.exists()


class EventfulTablet(EventfulLife):
    def __init__(self, root: Path, seed: int) -> None:
        self.life = Life.begin(root, seed)
        super().__init__(root, self.life.random, self.life.key)

    def open(self, path: Path, **options: Any) -> Any:
        return self.life.open(path, **options)

    def work(self, store: Any) -> None:
        life = self.life
        for step in self.random.choices([life.write, life.flush, life.compact, life.alter], [8, 4, 1, 1], k=5):
            step(store)
        life.write(store)

    def content(self) -> Any:
        return copy.deepcopy(self.life.rows)

    def content_in(self, path: Path) -> Any:
        return rows_in(path, self.key, read_only=True)


class Entries(dict):
    """Payloads by index. A log equals them if it has their end, since log GC removes the beginning."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, dict) and other.items() <= self.items() and max(other) == max(self)


class EventfulLog(EventfulLife):
    def __init__(self, root: Path, seed: int) -> None:
        luck = random.Random(seed)
        super().__init__(root, luck, luck.randbytes(32) if seed % 2 else None)
        self.payloads: list[str] = []
        self.is_shared = seed % 3 == 0
        self.elections = random.Random(f"elections {seed}")     # A truncation is often a new leader's.

    def open(self, path: Path, **options: Any) -> Log:
        return Log.open(path, create=True, key=self.key, durability="os", shared=self.is_shared,
                        **{"archive": self.archive, **options})

    def work(self, store: Log) -> None:
        for _ in range(self.random.randint(1, 3)):
            if self.payloads and self.random.random() < 0.3:
                store.truncate_after(self._cut(store.first_index))
                store.term += self.elections.randrange(2)
            else:
                store.append_many([payload.encode() for payload in self._more()]).wait()

    def _cut(self, first_index: int) -> int:
        del self.payloads[self.random.randint(first_index, len(self.payloads)):]
        return len(self.payloads)

    def _more(self) -> list[str]:
        more = [self.random.randbytes(4).hex() for _ in range(self.random.randint(1, 3))]
        self.payloads += more
        return more

    def content(self) -> Entries:
        return Entries(enumerate(self.payloads, 1))

    def content_in(self, path: Path) -> dict[int, str]:
        with Log.open(path, key=self.key, read_only=True) as log:
            return dict(enumerate((bytes(payload).decode() for payload in log.payloads()), log.first_index))
