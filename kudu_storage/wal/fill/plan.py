"""Decides what a filled log consists of, and what it still lacks. Read-only.

- The result has no gap: it ends at the first hole that cannot be filled.
- A COMMIT names the stores of one replica, so it comes only from a version of the same file. A write whose COMMIT is
  lost is applied again, which is right only if it is not flushed. All later COMMITs are then left out, so that the
  operations are applied in order.
- A segment whose header is lost gets that of another one, with no schema change between their beginnings.
"""
import contextlib
import functools
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence

from kudu_storage.errors import InvalidArgument, MissingKey, NotFound
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.wal.fill.bridging import Bridging
from kudu_storage.wal.fill.copies import Backups, LogFiles, as_model, source_files
from kudu_storage.wal.fill.histories import OpHistory, Part, joined, parts_of
from kudu_storage.wal.fill.report import Filled, KnownEnds, Missing
from kudu_storage.wal.fill.runs import UNLIMITED, Draft, Hole, Run
from kudu_storage.wal.fill.stitching import stitch_log
from kudu_storage.wal.reader import Segment


class FillPlan:
    """The segments to write. `flushed_until` is as for repair().

    With `after_hole`, the log begins with what follows the last hole of its first segment.

    Attributes:
        cut_sequence: The segment in which the log ends early, if it does.
        notes: What the user should know, although nothing is known to be missing.
        readable, readable_runs: The operations and the runs of the log's own history, also those after a gap.
    """

    def __init__(self, own: LogFiles, sources: Sequence[LogFiles], ends: KnownEnds,
                 flushed_until: Callable[[], int | None], after_hole: bool) -> None:
        self._sources, self._last_sequence = sources, ends.sequence
        self.drafts = stitch_log(own, sources, ends)
        for draft in self.drafts[:after_hole]:
            del draft.items[:max((place for place, item in enumerate(draft.items[:-1], 1) if isinstance(item, Hole)),
                                 default=0)]
        self.cut_sequence: int | None = None
        self.notes: list[str] = []
        self._reason = "they follow operations that are missing"
        bridging = Bridging(self.drafts, functools.cache(lambda: list(self._read_sources(ends))), ends)
        bridging.run()
        self.missing, items = bridging.missing, [item for draft in self.drafts for item in draft.items]
        if bridging.stop is not None:
            self._cut_after(bridging.stop)
        self._find_headers()
        self._settle_commits(flushed_until)
        self._drop_empty_ends()
        self._account(bridging.known, ends)
        is_forked = any(isinstance(item, Hole) and item.is_break for item in items)
        self.readable = self.history() if is_forked else bridging.known
        self.readable_runs = [item for item in itertools.takewhile(
            lambda item: isinstance(item, Run) or not item.is_break, items) if isinstance(item, Run)]

    def filled(self) -> Iterator[Filled]:
        for draft in self.drafts:
            name = segment_name(draft.sequence)
            for source, group in itertools.groupby(draft.items, self._lender):
                items = list(group)
                for one in (one for item in items if isinstance(item, Hole) for one in item.fill):
                    yield Filled(name, self._name_of(one.run.file), one.first, one.last, 0)
                if source and (taken := Draft(draft.sequence, items)).entries:
                    history = OpHistory(taken.operations())
                    yield Filled(name, source, history.first if history else None, history.last if history else None,
                                 sum(len(one) for run in taken.runs for one in run.commits()))

    def _lender(self, item: Run | Hole) -> str:
        return self._name_of(item.file) if isinstance(item, Run) and item.is_borrowed else ""

    def _name_of(self, file: Segment) -> str:
        return next(filter(None, (files.name_of(file) for files in self._sources)))

    def history(self) -> OpHistory:
        return OpHistory(one for draft in self.drafts for one in draft.operations())

    def _read_sources(self, ends: KnownEnds) -> Iterator[Part]:
        first, history = self.drafts[0], self.history()
        since = ends.first_index or (history.first if history and len(first.runs) == len(first.items) else 0)
        for files in self._sources:
            yield from joined(parts_of(stitch_log(files, (), KnownEnds(), since_index=since)))

    def _cut_after(self, item: Run | Hole) -> None:
        while item not in self.drafts[-1].items:
            self.drafts.pop()
        last = self.drafts[-1]
        del last.items[last.items.index(item) + 1:]
        self.cut_sequence = last.sequence
        if isinstance(item, Run):
            last.items.append(Hole())

    def _find_headers(self) -> None:
        """Give each segment that has lost its header that of another one with the same schema."""
        changes = list(itertools.accumulate((any(one.alters_schema() for one in draft.operations())
                                             for draft in self.drafts), initial=0))
        models = {count: draft.model for count, draft in zip(changes, self.drafts, strict=False) if draft.model}
        for count, draft in zip(changes, self.drafts, strict=False):
            draft.model = draft.model or models.get(count) or _model_of_source(draft)
            if draft.model is not None:
                models.setdefault(count, draft.model)
            elif draft.entries or count:
                draft.items = [Hole()]
                self._reason = f"the schema in the header of {segment_name(draft.sequence)} is unknown"
                self._cut_after(draft.items[0])
                return

    def _settle_commits(self, flushed_until: Callable[[], int | None]) -> None:
        """Settle lost COMMITs. Applying their writes again is right only if those are not flushed."""
        history, runs = self.history(), [run for draft in self.drafts for run in draft.runs]
        if not history or not any(run.summary.has_rows for run in (*runs, *(one.run for one in history.ranges))):
            return
        commits = sorted((one for run in runs for one in run.commits()), key=lambda one: one.start)
        first = history.first       # that has no COMMIT
        for one in commits:
            first = max(first, one.stop) if one.start <= first else first
        place = self._where_lost(first, is_overtaken=any(one.stop > first for one in commits))
        if place is None or first > history.last:
            return
        flushed = flushed_until()
        if flushed is not None and flushed < min(min(one.timestamps()) for one in history.between(first, UNLIMITED)):
            for run in runs:
                run.last_commit = min(run.last_commit, first - 1)
            self.notes.append(f"operations {first} to {history.last} have no COMMITs now; none of them is flushed, and "
                              "the replica applies them again")
            return
        self._reason = (f"the COMMIT of operation {first} may be lost, and "
                        + ("the tablet's files do not show" if flushed is None else "it is not certain")
                        + " that it is unflushed; only this replica's backup or archive has its COMMITs")
        if isinstance(place, Hole):
            place.fill = []
        self._cut_after(place)

    def _where_lost(self, index: int, *, is_overtaken: bool) -> Run | Hole | None:
        """Return the first place at which the COMMIT of an operation may have been lost."""
        is_logged = False
        for draft in self.drafts:
            for item in draft.items:
                is_logged = is_logged or any(one.last >= index for one in Draft(0, [item]).operations())
                if is_logged and (isinstance(item, Hole) or (is_overtaken and item is draft.items[-1]
                                                             and draft.closed_as not in (None, draft.own))):
                    return item
        last = self.drafts[-1]
        return last.items[-1] if last.items and last.sequence < self._last_sequence else None

    def _drop_empty_ends(self) -> None:
        for end in -1, 0:
            while self.drafts and not (draft := self.drafts[end]).entries and (draft.items or draft.own is None):
                self.drafts.pop(end)

    def _account(self, known: OpHistory, ends: KnownEnds) -> None:
        history = self.history()
        last = history.last if history else 0
        if known and known.last > last:
            first = max(known.first, last + 1)
            for gap_first, gap_last in (*known.gaps(first, known.last), (known.last + 1, 0)):
                if first < gap_first:
                    self.missing.append(Missing(first, gap_first - 1, self._reason))
                first = gap_last + 1
        if self.cut_sequence is not None and not self.missing:
            self.missing.append(Missing(last + 1, None, self._reason))
        self.missing.sort(key=lambda missing: missing.first_index or 0)
        if self._sources and ends.last is None and self.cut_sequence is None:
            self.notes.append(f"the copy ends with operation {last}; nothing records where the log ended, so any later "
                              "operations of the sources were not taken")


def plan_from_sources(own: LogFiles, sources: Mapping[str, bool], backups: Backups, ends: KnownEnds,
                      flushed_until: Callable[[], int | None], stack: contextlib.ExitStack, *, after_hole: bool
                      ) -> FillPlan:
    """Plan with the sources' segments, and also with their backups if something is missing then.

    `sources` says of each whether it must have this log. Those raise as source_files().
    """
    @functools.cache
    def backed_up(source: str) -> list[LogFiles]:
        return backups.copies(source, own.tablet_id, stack) if own.tablet_id else []

    copies: list[LogFiles] = []
    for source, is_required in sources.items():
        try:
            copies += source_files(source, own, stack)
        except (NotFound, InvalidArgument, MissingKey) as error:
            if is_required and not (isinstance(error, NotFound) and backed_up(source)):
                raise
    plan = FillPlan(own, copies, ends, flushed_until, after_hole)
    if plan.missing and (more := [files for source in sources for files in backed_up(source)]):
        return FillPlan(own, [*copies, *more], ends, flushed_until, after_hole)
    return plan


def _model_of_source(draft: Draft) -> Segment | None:
    """Use the header of the file that a segment's first operation comes from, if no schema change lies between them."""
    for one in draft.operations()[:1]:
        run = one.run
        if run.start == run.file.first_offset and not run.is_found \
                and all(index >= one.first for index in run.summary.alterations):
            return as_model(run.file)
    return None
