"""A tablet's random life with an archive and backups, and the columns and rows that it had after each step."""
import os
import random
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.fs.files.key_providers import ClusterKey
from kudu_storage.fs.roots import server_roots
from kudu_storage.tablet.replica.key_rotation import rotate_key

Rows = dict[int, dict[str, Any]]


@dataclass
class Moment:
    """A hybrid time between two operations, the rows of then, and the backups that were taken before it."""

    at: int
    rows: Rows
    backups: list[Path]


@dataclass
class Life:
    root: Path
    random: random.Random
    keys: list[bytes]       # oldest first; none without encryption
    history_seconds: int
    rows: Rows = field(default_factory=dict)
    added: dict[str, int] = field(default_factory=dict)     # the added columns' defaults
    moments: list[Moment] = field(default_factory=list)
    backups: list[Path] = field(default_factory=list)
    alter_count: int = 0

    @classmethod
    def begin(cls, root: Path, seed: int) -> Life:
        luck = random.Random(seed)
        life = cls(root, luck, [luck.randbytes(32)] if seed % 2 else [], luck.choice([0, -1]))
        builder = kudu.schema_builder()
        builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
        builder.add_column("text", kudu.string)
        Tablet.create(life.live, builder.build(), history_seconds=life.history_seconds, key=life.key).close()
        return life

    @property
    def live(self) -> Path:
        return self.root / "live"

    @property
    def archive(self) -> Path:
        return self.root / "archive"

    @property
    def key(self) -> bytes | None:
        return self.keys[-1] if self.keys else None

    def open(self, path: Path | None = None, **options: Any) -> Tablet:
        return Tablet.open(path or self.live, key=self.key, maintenance="manual", segment_size="16KiB",
                           rowset_size="8KiB", durability="os", **{"archive": self.archive, **options})

    def rotate_key(self) -> None:
        if self.keys:
            self.keys.append(self.random.randbytes(32))
            rotate_key(server_roots(self.live), ClusterKey(self.keys[-2]), ClusterKey(self.keys[-1]))

    def run(self, tablet: Tablet, steps: int) -> None:
        for _ in range(steps):
            step = self.random.choices([self.write, self.flush, self.compact, self.collect, self.alter, self.back_up],
                                       [24, 6, 3, 4, 1, 1])[0]
            step(tablet)
            self.moments.append(Moment(tablet.now(), {key: dict(row) for key, row in self.rows.items()},
                                       list(self.backups)))

    def write(self, tablet: Tablet) -> None:
        session = tablet.new_session()
        for _ in range(self.random.randint(1, 8)):
            key, choice = self.random.randrange(60), self.random.random()
            column = self.random.choice(["text", *self.added])
            value = self.random.randbytes(self.random.randrange(900)).hex() if column == "text" \
                else self.random.randrange(1000)
            if key in self.rows and choice < 0.3:
                session.apply(tablet.new_delete({"id": key}))
                del self.rows[key]
                continue
            make = tablet.new_upsert if choice > 0.7 else tablet.new_update if key in self.rows else tablet.new_insert
            session.apply(make({"id": key, column: value}))
            self.rows.setdefault(key, {"id": key, "text": None, **self.added})[column] = value
        session.flush()

    def flush(self, tablet: Tablet) -> None:
        if self.random.random() < 0.5:
            tablet.flush()
        else:
            tablet.maintenance.flush_memory()

    def compact(self, tablet: Tablet) -> None:
        tablet.compact()

    def collect(self, tablet: Tablet) -> None:
        if "archive" in tablet.log.stats() and self.random.random() < 0.7:
            tablet.log.flush_archive()
        tablet.log.gc()

    def alter(self, tablet: Tablet) -> None:
        alterer = tablet.new_table_alterer()
        self.alter_count += 1
        if self.added and self.random.random() < 0.5:
            name = self.random.choice(list(self.added))
            alterer.drop_column(name)
            for row in (self.added, *self.rows.values()):
                del row[name]
        else:
            name = f"c{self.alter_count}"
            alterer.add_column(name, "int64", default=self.alter_count)
            for row in (self.added, *self.rows.values()):
                row[name] = self.alter_count
        alterer.alter()

    def back_up(self, tablet: Tablet) -> None:
        self.backups.append(self.root / f"backup-{len(self.backups)}")
        tablet.backup(self.backups[-1])


def rows_in(path: str | os.PathLike[str], key: bytes | None, *, read_only: bool = False) -> Rows:
    options = {"read_only": True} if read_only else {"maintenance": "manual", "durability": "os"}
    with Tablet.open(path, key=key, **options) as tablet:
        names = tablet.schema.names
        return {row[0]: dict(zip(names, row, strict=True)) for row in tablet.scanner().read_all_tuples()}
