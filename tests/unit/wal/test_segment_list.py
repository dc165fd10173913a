"""The list of segments gives the answers of a linear search, without one."""
import random
import sys

from kudu_storage import Log
from kudu_storage.wal.retention import SegmentFacts
from kudu_storage.wal.segment_list import SegmentList


def test_it_agrees_with_a_linear_search_whatever_was_replaced():
    luck = random.Random(1)
    for _ in range(300):
        firsts = [luck.choice([None, *range(1, 12)]) for _ in range(luck.randrange(1, 8))]
        facts = [SegmentFacts(number, first, first and first + luck.randrange(4), 0)
                 for number, first in enumerate(firsts, 5)]
        split = luck.randrange(len(facts))
        closed = SegmentList().extended(facts[:split]).extended(facts[split:-1])
        for listed in closed.extended(facts[-1:]), closed.with_active(facts[-1]):
            assert list(listed) == facts == list(reversed(listed))[::-1] and len(listed) == len(facts)
            assert listed.first_index(99) == min(filter(None, firsts), default=100)
            owners = {}
            for at, one in enumerate(facts):
                assert listed.highest_index_before(one.sequence) == max([0, *(f.last_index or 0 for f in facts[:at])])
                below = min(filter(None, firsts[at + 1:]), default=2**63 - 1)
                if one.first_index:
                    owners |= dict.fromkeys(range(one.first_index, min(one.last_index + 1, below)), (one, below))
            assert list(map(listed.owner_of, range(16))) == list(map(owners.get, range(16)))


def test_a_read_runs_no_more_python_among_many_segments(tmp_path):
    def steps(count, **options):
        def trace(*_):
            events.append(None)
            return trace

        events, former = [], sys.gettrace()
        with Log.open(tmp_path / str(count), **options) as log:
            log.segments()
            sys.settrace(trace)
            try:
                assert len(list(log.payloads(max_bytes=35_000))) > 2
            finally:
                sys.settrace(former)
        return len(events)

    for count in 6, 100:
        with Log.open(tmp_path / str(count), create=True, segment_size="16KiB", compression="none",
                      durability="os") as log:
            for _ in range(count):
                log.append(bytes(10_000)).wait()
    for options in {}, {"shared": True}, {"read_only": True}:
        assert steps(6, **options) * 1.2 > steps(100, **options)
