"""Checks the events of a shared log or tablet against what docs/shared.md and docs/log.md promise. Pure."""
import math
from collections import defaultdict
from dataclasses import dataclass

from support.models.ladder import Ladder

_AFTERMATH_S = 0.1      # An error that a full disk has caused may reach a call that began so much later.


@dataclass
class Write:
    writer: str
    names: list[str]
    began_s: float
    after_index: int        # the highest that was acknowledged when it began


@dataclass
class Consumer:
    """The next reader begins after an index from `committed` to `committing`."""

    reader: str | None = None
    index: int = 0
    committed: int = 0
    committing: int = 0
    read_at_s: float = 0


class History:
    """Each method that takes `at_s` is a kind of event."""

    def __init__(self):
        self.writes: dict[str, Write] = {}      # by their first names, in the order in which they began
        self.acknowledged_names, self.refused_names = [], set()
        self.last_index, self.ladder = 0, Ladder()
        self.consumers = defaultdict(Consumer)
        self.served_at_s = defaultdict(float)   # by writer, when its latest acknowledged write began
        self._names, self._indexes = {}, {}     # of all entries that were acknowledged or read
        self._gone = set()                      # readers and processes
        self._asked = {}
        self._full_until_s = self._stopped_until_s = -math.inf

    # -- faults --------------------------------------------------------------------------------------------------------
    def disk_is_full(self, at_s, is_full):
        self._full_until_s = math.inf if is_full else at_s + _AFTERMATH_S

    def failed(self, at_s, began_s, is_of_disk, text):
        assert is_of_disk and began_s < self._full_until_s, f"no fault explains this error at {at_s} s in {text}"

    def is_stopped(self, at_s, is_stopped):
        self._stopped_until_s = math.inf if is_stopped else at_s + _AFTERMATH_S

    def timed_out(self, at_s, text):
        assert at_s < self._stopped_until_s, f"no fault explains this timeout at {at_s} s in {text}"

    def leaving(self, at_s, reader_or_process):
        self._gone.add(reader_or_process)

    # -- writes --------------------------------------------------------------------------------------------------------
    def began(self, at_s, writer, names):
        self.writes[names[0]] = Write(writer, names, at_s, self.last_index)

    def acknowledged(self, at_s, names, indexes):
        write = self.writes[names[0]]
        self.served_at_s[write.writer] = write.began_s
        self.acknowledged_names += names
        if indexes is not None:
            self.last_index = max(self.last_index, indexes[-1])
            for index, name in zip(indexes, names, strict=True):
                self.read(at_s, index, name)

    def refused(self, at_s, names):
        self.refused_names.update(names)

    def climbing(self, at_s, *values):
        self.ladder.report(*values)

    # -- reads ---------------------------------------------------------------------------------------------------------
    def read(self, at_s, index, name):
        assert self._names.setdefault(index, name) == name, f"two entries have the index {index}"
        assert self._indexes.setdefault(name, index) == index, f"entry {name} is in the log twice"

    def asking(self, at_s, process):
        self._asked[process] = self.last_index, len(self.acknowledged_names)

    def saw_last(self, at_s, process, index):
        assert index >= self._asked[process][0], f"{process} does not see an acknowledged entry"

    def scanned(self, at_s, process, names):
        self._check_contents(names, self.acknowledged_names[:self._asked[process][1]])

    def consumed(self, at_s, consumer_name, reader, index, name):
        self.read(at_s, index, name)
        consumer = self.consumers[consumer_name]
        if reader == consumer.reader:
            assert index == consumer.index + 1, f"{consumer_name} skips or repeats entries"
        else:
            assert consumer.reader is None or self._gone & {consumer.reader, consumer.reader.split()[0]}, \
                f"{consumer_name} has two readers"
            assert index > consumer.committed, f"{consumer_name} repeats a committed entry"
            assert index <= consumer.committing + 1, f"{consumer_name} skips an entry that was not committed"
        consumer.reader, consumer.index, consumer.read_at_s = reader, index, at_s

    def committing(self, at_s, consumer_name, index):
        self.consumers[consumer_name].committing = max(self.consumers[consumer_name].committing, index)

    def committed(self, at_s, consumer_name, index):
        self.consumers[consumer_name].committed = index

    # -- the end -------------------------------------------------------------------------------------------------------
    def lagging_consumers(self):
        return [name for name, consumer in self.consumers.items() if consumer.committed < self.last_index]

    def check_log(self, last_index):
        """The consumers must have read the whole log, so its entries are known although log GC has removed them."""
        assert sorted(self._names) == list(range(1, last_index + 1))
        self.check_rows(list(self._indexes))
        latest = defaultdict(int)
        for write in self.writes.values():
            if indexes := [self._indexes[name] for name in write.names if name in self._indexes]:
                first = indexes[0]
                assert indexes == list(range(first, first + len(write.names))), "a batch is not atomic"
                assert first > latest[write.writer], f"{write.names[0]} is before an earlier entry of its writer"
                assert first > write.after_index, f"{write.names[0]} is before an entry that was acknowledged earlier"
                latest[write.writer] = first

    def check_rows(self, names):
        self._check_contents(names, self.acknowledged_names)

    def _check_contents(self, names, acknowledged_names):
        present = set(names)
        assert len(present) == len(names), "a write is there twice"
        assert not set(acknowledged_names) - present, "an acknowledged write is missing"
        assert not present & self.refused_names, "a write took effect although it raised a definite error"
