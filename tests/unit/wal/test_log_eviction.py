"""The log cache keeps what its readers need next: in one log, under a server's limit, and as a LogCache."""
import contextlib
import random

import pytest
from support.wal.typed_entries import replicate

from kudu_storage import Log, LogCache
from kudu_storage._native.wal import CachedBatch, LogCaches
from kudu_storage.errors import Collected, InvalidArgument

PAYLOAD = bytes(17_000)
BATCH_BYTES = 18_464        # in the cache
CAPACITY = 40               # batches


@pytest.fixture
def new_log(tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda name="log": stack.enter_context(Log.open(
            tmp_path / str(name), create=True, durability="os", compression="none", cache_size=CAPACITY * BATCH_BYTES))


def hit_count(log, first, count=1):
    parts = log.read_batches(first, first + count - 1, 1 << 30) if first > 0 else []
    return sum(isinstance(part, CachedBatch) for part in parts)


def append(log):
    """Append a batch, which a follower that keeps up must find in the cache, and return its index."""
    index = log.append(PAYLOAD).wait().last_index
    assert log.writer.cached(index) is not None
    return index


def cached(log):
    return [index for index in range(1, log.last.index + 1) if log.writer.cached_to(index, 1) == index]


@pytest.mark.parametrize("count", [1, 4])
def test_a_follower_whose_lag_is_just_above_the_limit_mostly_hits(new_log, count):
    log, hits = new_log(), 0
    for _ in range(144):
        if (index := append(log)) % count == 0:
            hits += hit_count(log, index - 43 - count, count)
    assert hits >= 70       # of 100; evicting the oldest batches would give none
    assert log.stats()["cache_bytes"] == CAPACITY * BATCH_BYTES


def test_a_tail_reader_counts_until_it_stops(new_log):
    log = new_log()
    reader = log.tail(1, timeout=0)
    for _ in range(100):
        if append(log) % 2 == 0:
            next(reader)
    kept = cached(log)
    assert set(kept) >= set(range(51, 76))      # The cache has been full since then.
    assert log.writer.cached_to(50, 1 << 30) + 1 == min(set(range(50, 100)) - set(kept))
    for _ in range(CAPACITY * 3 // 2):
        append(log)
    assert cached(log) == list(range(121, 161))


def test_a_follower_within_the_limit_always_hits_beside_a_slower_one_and_a_crowd(new_log):
    log, slow_hits = new_log(), 0
    for _ in range(160):
        index = append(log)
        assert all(hit_count(log, index) for _ in range(20))
        if index % 8 == 0:
            assert hit_count(log, index - 7, 8) == 8
        slow_hits += hit_count(log, index - 60)
    assert slow_hits >= 30


def test_scattered_reads_do_not_displace_recent_entries(new_log):
    log = new_log()
    for _ in range(80):
        if (index := append(log)) > 60:
            hit_count(log, 81 - index)
            log.get(index - 60)
    assert cached(log) == list(range(41, 81))


def test_getting_a_cached_entry_does_not_count_as_a_reader(new_log):
    log = new_log()
    for _ in range(50):
        if append(log) > 30:
            log.get(8)
    assert cached(log) == list(range(11, 51))


def test_lagging_followers_share_a_servers_limit_and_a_dead_peer_gets_little(new_log):
    caches, dead = LogCaches(CAPACITY * BATCH_BYTES), new_log()
    lags = {new_log(lag): lag for lag in (30, 3, 20)}
    hits = dict.fromkeys(lags.values(), 0)
    for _ in range(90):
        append(dead)
        caches.evict(dead, 0)
        for log, lag in lags.items():
            index = append(log)
            hits[lag] += hit_count(log, index - lag) * (index > 30)
            caches.evict(log, index - lag)
            assert caches.used_bytes <= caches.bytes_max
    assert hits[3] == 60 and hits[20] >= 35 and hits[30] >= 15
    assert len(cached(dead)) == 1
    for log in (dead, *lags):
        assert caches.used_bytes == sum(each.stats()["cache_bytes"] for each in (dead, *lags))
        caches.empty(log)
    assert caches.used_bytes == 0


@pytest.mark.parametrize("replaces", [False, True])
def test_a_servers_limit_spares_unwritten_batches(new_log, replaces):
    log, caches = new_log(), LogCaches(0)
    if replaces:
        log.append_many([b"old", b"old"]).wait()
    log.writer.write_by_hand()
    token = log.append_replicate(replicate(2, 1, payload=PAYLOAD), replace=replaces)
    caches.evict(log, 1)
    assert log.writer.cached(1, unwritten=True) is not None
    token.wait()
    caches.evict(log, 0)
    assert log.stats()["cache_bytes"] == 0


@pytest.mark.parametrize("options", [{}, {"eviction": "readers"}])
def test_a_log_cache_follows_its_readers_only_on_request(options):
    cache = LogCache(CAPACITY * BATCH_BYTES, **options)
    for index in range(1, 245):
        cache.put(index, PAYLOAD)
        if (wanted := index - 44) > 0:
            try:
                cache.read(wanted, 1)
            except Collected:
                with contextlib.nullcontext() if options else pytest.raises(InvalidArgument):
                    cache.note_read(wanted, wanted)
    assert cache.stats()["hits"] >= 160 if options else cache.stats()["hits"] == 0


def test_a_log_cache_refuses_an_unknown_policy_and_a_reversed_range():
    for call in lambda: LogCache(1, eviction="lru"), lambda: LogCache(1, eviction="readers").note_read(2, 1):
        with pytest.raises(InvalidArgument):
            call()


@pytest.mark.parametrize("seed", range(10))
def test_a_log_cache_with_holes_returns_what_was_put_and_keeps_what_is_pinned(seed):
    rng, cache, contents = random.Random(seed), LogCache(30_000, eviction="readers"), [b""]
    positions = [1] * rng.choice([2, 4, 20])
    for _ in range(1000):
        if rng.random() < 0.02:
            del contents[max(1, len(contents) - rng.randrange(60)):]
        if rng.random() < 0.02:
            cache.evict(rng.choice(positions))
        first, messages = len(contents), [rng.randbytes(rng.randrange(200)) for _ in range(rng.randint(1, 5))]
        cache.pin_from(first)
        cache.put_many(first, messages)
        contents += messages
        assert cache.read(first) == list(enumerate(messages, first))
        for number, position in enumerate(positions):
            index = last = min(position, first)
            try:
                for last, message in cache.read(index, number % 4 * 100):
                    assert message == contents[last]
            except Collected:
                cache.note_read(index, last := index + rng.randrange(5))
            positions[number] = last + 1
        cache.check()
        assert cache.stats()["bytes"] <= 30_000
