"""`kudu-storage replay --rebuild`: decides whether each replica keeps its identity, and prints the outcome."""
from __future__ import annotations

import contextlib
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kudu_storage.common.hybrid_time import time_text
from kudu_storage.errors import CorruptionError, KuduStorageError
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.superblock import read_superblock

if TYPE_CHECKING:
    from kudu_storage.fs.blocks import BlockManager
    from kudu_storage.replay.report import ReplayReport


@dataclass(slots=True)
class Rebuilding:
    """The command's options for rebuilding. `err` sends the messages to standard error."""

    out: Path
    uuid: str | None
    new_identity: bool
    table_name: str | None
    at: int | None
    include_pending: bool
    exclude_pending: bool
    allow_short_log: bool
    err: bool
    has_refused: bool = False
    _table_ids: dict[str, str] = field(default_factory=dict)        # the new id of each old table

    def check(self, tablets: Sequence[TabletFiles]) -> None:
        """Raise UsageError if the options do not fit these replicas."""
        if self.uuid is not None and any(map(self._is_new, tablets)):
            raise click.UsageError("--uuid does not apply to a tablet that gets a new identity")
        if (self.include_pending or self.exclude_pending) and not all(map(self._is_new, tablets)):
            raise click.UsageError("a replica that keeps its identity keeps its pending operations in its log, so "
                                   "--include-pending and --exclude-pending require --new-identity")
        if self.table_name is not None and len(set(map(_table_of, tablets))) > 1:
            raise click.UsageError(f"--table-name names one table, but these {len(tablets)} tablets are not known to "
                                   "be of one table: name one TABLET")

    def excuse(self, report: ReplayReport, files: TabletFiles) -> None:
        """Remove the problem of absent rowsets from a report, if a new tablet is made from a log that has it all."""
        if self._is_new(files) and any(segment.min_index == 1 for segment in report.segments):
            report.problems[:] = [problem for problem in report.problems if problem.kind != "flushed_rowsets"]

    def run(self, report: ReplayReport, files: TabletFiles, blocks: BlockManager | None) -> None:
        """Rebuild a replica, or say why its history is incomplete. Errors in writing are raised."""
        if self._is_new(files):
            self._as_new_tablet(report, files, blocks)
        else:
            self._as_itself(report, files, blocks)

    def _is_new(self, files: TabletFiles) -> bool:
        return self.new_identity or self.at is not None or self.table_name is not None \
            or (files.superblock_path is None and files.cmeta_path is None)

    def _as_itself(self, report: ReplayReport, files: TabletFiles, blocks: BlockManager | None) -> None:
        from kudu_storage.replay.rebuild import rebuild_checked

        found = [problem for problem in report.problems if problem.kind != "torn_tail"]
        if found:
            self._refuse(found[0])
            if found[0].kind == "missing_metadata":
                self._say("--new-identity rebuilds the rows as a new tablet, which needs no metadata")
            return
        done = rebuild_checked(files, self.out, (report.rows, report.checksum), blocks=blocks, uuid=self.uuid)
        after = f" and {done.pending} pending operations" if done.pending else ""
        self._say(f"rebuilt in {done.path} (server {done.server_uuid}): {done.rowsets} rowsets, {done.bytes} bytes; "
                  f"its log begins with operation {done.first}{after}; rows and checksum are the same")

    def _as_new_tablet(self, report: ReplayReport, files: TabletFiles, blocks: BlockManager | None) -> None:
        from kudu_storage.replay.new_tablet import rebuild_as_new_tablet

        outside = report.time_note()
        if outside and not (report.ends_before_at and self.allow_short_log):
            self._refuse(outside)
            if report.ends_before_at:
                self._say("if no segment is missing, --allow-short-log rebuilds the tablet as of its last operation")
            return
        try:
            new = rebuild_as_new_tablet(
                files, self.out, blocks=blocks, at=self.at, table_name=self.table_name,
                table_id=self._table_ids.setdefault(_table_of(files), secrets.token_hex(16)),
                include_pending=self.include_pending, exclude_pending=self.exclude_pending)
        except CorruptionError as error:
            self._refuse(error)
            return
        done = new.rebuilt
        self._say(f"rebuilt in {done.path} (server {done.server_uuid}) as the new tablet {done.tablet_id} of table "
                  f"{new.table_name}: {new.rows} rows, {done.rowsets} rowsets, {done.bytes} bytes")
        if outside:
            self._say(outside)
        elif self.at is None and report.last_timestamp:
            self._say(f"the last operation in the log is at {time_text(report.last_timestamp)}")
        for sentence in ("it is its own only voter, and cannot join the old tablet's peers", *new.unknown):
            self._say(sentence)

    def _refuse(self, cause: object) -> None:
        self.has_refused = True
        self._say(f"not rebuilt: {cause}")

    def _say(self, text: str) -> None:
        click.echo(f"  {text}", err=self.err)


def _table_of(files: TabletFiles) -> str:
    """Return the id of a replica's table. A replica without a readable superblock counts as a table of its own."""
    if files.superblock_path is not None:
        with contextlib.suppress(KuduStorageError):
            return read_superblock(files.superblock_path).table_id
    return files.tablet_id
