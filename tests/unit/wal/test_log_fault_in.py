"""Reads that miss the log cache return the log's true contents, whatever has happened to the segments kept open."""
import contextlib
import os
import random
from pathlib import Path

import pytest
from support.wal.typed_entries import commit, replicate

from consensus.transport._native import prepare_ops
from kudu_storage import Log
from kudu_storage._native.wal import LogCaches, drop_kept_batches, kept_batch_bytes
from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    BadChecksum,
    Collected,
    ForeignFile,
    LogClosed,
    MissingOperations,
    NotFound,
    NotYetWritten,
)

OPTIONS = {"create": True, "durability": "os", "segment_size": "16KiB", "compression": "none", "cache_size": 0}


def in_batches(parts):
    batch = pb.LogEntryBatchPB.FromString(b"".join(parts))
    return [entry.replicate.noop_request.payload_for_tests for entry in batch.entry]


class Model:
    """Changes a log and a list alike. A shared log is read through another opening than the one that changes it."""

    def __init__(self, path, seed, options):
        self.path, self.rng, self.options = path, random.Random(seed), {**OPTIONS, **options}
        self.is_shared = "shared" in options
        self.contents, self.term, self.first = [None], 1, 1
        self.followers = [1, 1, 1]      # the next index of each; they make holes in the cache
        self.sizes = [0, 900, 17_000] if "segment_size" in options else [0, 900]
        self.open()

    def open(self):
        self.log = Log.open(self.path, **self.options)
        self.reader = Log.open(self.path, **self.options) if self.is_shared else self.log
        self.iterator = self.view = None

    def close(self):
        self.reader.close()
        self.log.close()

    @property
    def last(self):
        return len(self.contents) - 1

    def some_index(self):
        return self.rng.randint(self.rng.choice([self.first, max(self.first, self.last - 12)]), self.last)

    def append(self):
        rng = self.rng
        payloads = [rng.randbytes(8) * rng.choice([1, 1, 30]) + rng.randbytes(rng.choice(self.sizes))
                    for _ in range(rng.choice([1, 1, 3, 9]))]
        messages = [replicate(self.term, index, payload=data) for index, data in enumerate(payloads, self.last + 1)]
        self.log.append_replicate(*messages, replace=True).wait()
        self.contents += payloads
        if rng.random() < 0.3:
            self.log.append_commit(commit(self.term, self.first)).wait()

    def replace(self):
        del self.contents[max(self.some_index(), self.last - 30, self.first + 1):]
        self.term += 1
        self.append()

    def truncate(self):
        del self.contents[max(self.some_index(), self.last - 30) + 1:]
        self.log.truncate_after(self.last)

    def collect(self):
        with self.log.anchor(self.some_index(), "the model"):
            self.log.gc()
        self.first = self.log.first_index

    def evict(self):
        if not self.is_shared:
            caches = LogCaches(self.rng.randint(0, self.log.stats()["cache_bytes"]))
            caches.evict(self.log, self.rng.choice([0, self.some_index()]))
            assert caches.used_bytes == self.log.stats()["cache_bytes"] <= caches.bytes_max

    def reopen(self):
        self.close()
        self.open()

    def check_reads(self):
        log, first, size = self.reader, self.some_index(), self.rng.choice([1, 3000, 1 << 30])
        last = self.rng.randint(first, self.last)
        reads = [(lambda: [bytes(log.get(first))], first), (lambda: list(log.payloads(first, size)), self.last),
                 (lambda: list(map(bytes, log.tail(first, timeout=0))), self.last),
                 (lambda: in_batches(log.read_batches(first, last, size)), last)]
        if not self.is_shared:
            reads.append((lambda: [op.noop_request.payload_for_tests
                                   for piece, _ in log.prepare_batches(first, last, size, prepare_ops)
                                   for op in pb.ConsensusRequestPB.FromString(piece).ops], last))
        for read, end in self.rng.sample(reads, 2):
            found, expected = read(), self.contents[first:end + 1]
            assert found and found == (expected if size == 1 << 30 else expected[:len(found)])
        with pytest.raises(NotYetWritten):
            log.get(self.last + 1)
        for read in (log.get, log.read) if self.first > 1 else ():
            with pytest.raises(Collected):
                read(self.first - 1)

    def check_followers(self):
        for number, count in enumerate([1, 3, 100]):
            first = min(max(self.followers[number], self.first), self.last)
            last = min(first + count - 1, self.last)
            assert in_batches(self.log.read_batches(first, last, 1 << 30)) == self.contents[first:last + 1]
            self.followers[number] = last + 1
        stats = self.log.stats()
        assert stats["cache_bytes"] <= stats["cache_bytes_max"]

    def check_older_iterator(self):
        if self.iterator is None:
            self.begin, self.returned = self.some_index(), []
            self.iterator = self.reader.payloads(self.begin)
        index = self.begin + len(self.returned)
        try:
            self.returned.append(next(self.iterator))
        except Collected:
            assert index < self.first
        except NotYetWritten:
            assert index > self.last or self.returned != self.contents[self.begin:index]
        except StopIteration:
            pass
        else:
            assert self.returned == self.contents[self.begin:index + 1]
            return
        self.iterator = None

    def check_older_view(self):
        if self.view is None:
            self.view, self.viewed = Log.open(self.path, read_only=True, key=self.options.get("key")), self.contents[:]
            assert list(self.view.payloads()) == self.contents[self.first:]
        index = self.rng.randint(self.view.first_index, self.view.last.index)
        try:
            assert bytes(self.view.get(index)) == self.viewed[index]
        except (Collected, NotYetWritten):
            self.view = None


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 4))])
@pytest.mark.parametrize("options", [
    pytest.param({}, id="plain"),
    pytest.param({"compression": "lz4", "cache_size": "8KiB", "key": bytes(32)}, id="lz4, encrypted and cached"),
    pytest.param({"shared": True}, id="shared"),
    pytest.param({"cache_size": "200KiB", "segment_size": "256KiB"}, id="large batches", marks=pytest.mark.slow),
    pytest.param({"shared": True, "cache_size": "16KiB"}, id="shared and cached", marks=pytest.mark.slow)])
def test_every_read_returns_the_true_contents(options, seed, tmp_path):
    with contextlib.closing(Model(tmp_path, seed, options)) as model:
        steps = {model.append: 40, model.replace: 5, model.truncate: 2, model.collect: 3, model.evict: 4,
                 model.reopen: 1}
        model.append()
        for step in model.rng.choices(list(steps), list(steps.values()), k=500 if seed else 100):
            step()
            model.check_reads()
            model.check_followers()
            model.check_older_iterator()
            model.check_older_view()


def payload(index):
    return b"%05d" % index * 200


def open_segments(path):
    links = (os.path.realpath(link) for link in Path("/proc/self/fd").iterdir())
    return [link for link in links if link.startswith(f"{path.resolve()}/wal-")]


@pytest.fixture
def log(tmp_path):
    with Log.open(tmp_path, **OPTIONS) as opened:
        for index in range(1, 101):
            opened.append(payload(index)).wait()
        yield opened


def test_a_pass_over_a_log_leaves_only_its_last_segment_open(log, tmp_path):
    assert len(list(log.read())) == 100
    assert len(set(open_segments(tmp_path))) == 1
    log.close()
    assert not open_segments(tmp_path)


def test_followers_close_the_segments_that_they_have_passed(log, tmp_path):
    for index in range(1, 101):
        for lag in 0, 5:
            log.read_batches(max(index - lag, 1), max(index - lag, 1), 1)
    assert len(set(open_segments(tmp_path))) <= 2
    follower = log.tail(101, timeout=0)
    for index in range(101, 201):
        log.append(payload(index)).wait()
        assert bytes(next(follower)) == bytes(log.get(index)) == payload(index)
    assert len(set(open_segments(tmp_path))) <= 2


def test_a_segment_that_was_first_read_while_active_is_checked_as_a_closed_one(log, tmp_path):
    path = tmp_path / f"wal-{log.segments()[-1].sequence:09d}"
    assert next(log.payloads(100)) == payload(100)
    log.append(bytes(20_000)).wait()
    assert log.segments()[-1].first_index == 101
    path.write_bytes(b"X" + path.read_bytes()[1:])
    with pytest.raises(ForeignFile):
        next(log.payloads(100))


def test_no_reader_keeps_a_collected_segment_open(log, tmp_path):
    with Log.open(tmp_path, read_only=True) as view:
        for index in range(1, 101):
            assert in_batches(log.read_batches(index, index, 1)) == [bytes(view.get(index))] == [payload(index)]
        assert log.gc().segments
        assert not [link for link in open_segments(tmp_path) if link.endswith("(deleted)")]
        with pytest.raises(Collected):
            view.get(1)


def test_corruption_of_an_open_segment_fails_only_its_batch_until_the_file_is_restored(log, tmp_path):
    path = tmp_path / "wal-000000001"
    intact = path.read_bytes()
    assert bytes(log.get(5)) == payload(5)
    path.write_bytes(intact.replace(payload(5), payload(0)))
    for read in lambda: log.get(5), lambda: list(log.read()), lambda: log.read_batches(1, 9, 1 << 20):
        assert [bytes(log.get(index)) for index in (4, 6)] == [payload(4), payload(6)]
        with pytest.raises(BadChecksum, match=path.name):
            read()
    path.unlink()
    path.write_bytes(intact)
    assert bytes(log.get(5)) == payload(5)


@pytest.mark.parametrize(("index", "read"), [
    (5, lambda log, index: next(log.payloads(index))),
    (100, lambda log, index: in_batches(log.read_batches(index, index, 1))[0]),
    (100, lambda log, index: bytes(log.get(index)))])
def test_a_reader_sees_the_file_that_has_the_segments_name_now(index, read, log, tmp_path):
    path = tmp_path / f"wal-{log.segments()[0 if index == 5 else -1].sequence:09d}"
    intact, aside = path.read_bytes(), tmp_path / "aside"
    assert read(log, index) == payload(index)
    path.rename(aside)
    with pytest.raises(NotFound):
        read(log, index)
    path.write_bytes(intact)
    assert read(log, index) == payload(index)
    path.write_bytes(intact.replace(payload(index), payload(0)))
    aside.replace(path)
    assert read(log, index) == payload(index)
    assert not [link for link in open_segments(tmp_path) if link.endswith("(deleted)")]


def test_an_open_segment_that_was_cut_short_lacks_operations(log, tmp_path):
    assert bytes(log.get(5)) == payload(5)
    os.truncate(tmp_path / "wal-000000001", 3000)
    with pytest.raises(MissingOperations):
        log.get(5)


@pytest.mark.parametrize(("size", "batch"), [(10_000, 1), (1000, 64)])
def test_the_result_of_get_does_not_retain_its_neighbours(size, batch, tmp_path):
    with Log.open(tmp_path, create=True, durability="os", cache_size=0) as log:
        for _ in range(64 // batch):
            log.append_many([bytes(size)] * batch).wait()
        assert list(log.payloads()) == [bytes(size)] * 64
        drop_kept_batches()
        entries = [log.get(index) for index in range(1, 65)]
        before = kept_batch_bytes()
        assert list(map(bytes, entries)) == [bytes(size)] * 64
        del entries
        assert kept_batch_bytes() - before < 2 * 64 * size


def test_a_fraction_is_not_the_first_index_of_batches(log):
    with pytest.raises(TypeError):
        log.read_batches(1.5, 3, 1)


@pytest.mark.parametrize("step", ["locate", "slots"])
def test_a_replacement_in_the_middle_of_a_read_is_noticed(step, log, monkeypatch):
    original = getattr(log._backend.writable().reading, step)

    def overtaken(*arguments):
        monkeypatch.undo()
        result = original(*arguments)
        log.append_replicate(replicate(2, 5, payload=b"new"), replace=True).wait()
        return result

    monkeypatch.setattr(log._backend.writable().reading, step, overtaken)
    assert [bytes(log.get(5)) for _ in range(2)] == [b"new", b"new"]


@pytest.mark.real_kernel
def test_a_forked_child_neither_reads_nor_keeps_the_open_segments(log, tmp_path):
    assert bytes(log.get(1)) == payload(1)
    entries = log.read(1)
    if (child := os.fork()) == 0:
        code = 1
        try:
            for read in lambda: log.get(1), lambda: next(entries):
                with pytest.raises(LogClosed):
                    read()
            code = sum(link.endswith("wal-000000001") for link in open_segments(tmp_path))
        finally:
            os._exit(code)
    assert os.waitpid(child, 0)[1] == 0
    assert bytes(next(entries)) == payload(1)


def read_bytes_so_far():
    return int(Path("/proc/thread-self/io").read_text().split()[1])


@pytest.mark.parametrize("sizes", [[256], [200, 256, 256, 256, 1, 20_000]], ids=["equal", "mixed"])
def test_a_reader_in_order_reads_each_large_batch_once(sizes, tmp_path):
    dice = random.Random(1)
    batches = [[dice.randbytes(dice.choice(sizes)) for _ in range(300_000 * len(sizes) // sum(sizes))]
               for _ in range(12)]
    with Log.open(tmp_path, **{**OPTIONS, "segment_size": "8MiB"}) as log:
        for batch in batches:
            log.append_many(batch).wait()
        before = read_bytes_so_far()
        assert list(log.payloads()) == [payload for batch in batches for payload in batch]
        assert read_bytes_so_far() - before < 1.3 * log.stats()["bytes_written"]
