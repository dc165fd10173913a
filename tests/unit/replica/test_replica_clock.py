"""What a replica does about peers whose clocks are wrong. The clock itself: test_hybrid_clock.py."""
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace

from support.tablet.fake_ports import Bench
from support.virtual_time import run
from support.waiting import until

from consensus.raft import Kind, Run, UpdateRequest, UpdateResponse, VoteRequest, VoteResponse
from consensus.raft.refusals import UpdateError, VoteDenial
from consensus.transport.wire import Operations
from kudu_storage.common.hybrid_time import AHEAD_US_MAX, from_micros
from kudu_storage.common.opid import MINIMUM_OPID, OpId

SECOND_US = 1_000_000


def in_virtual_time(test: Callable[[], Awaitable[None]]) -> Callable[[], None]:
    def sync() -> None:
        run(test())  # type: ignore[arg-type]
    sync.__name__, sync.__doc__ = test.__name__, test.__doc__
    return sync


def now_hybrid(ahead_us: int) -> int:
    return from_micros(time.time_ns() // 1000 + ahead_us)


def update(timestamp: int, term: int = 2) -> UpdateRequest:
    return UpdateRequest("b", term, MINIMUM_OPID, 0, (), time_floor=timestamp)


@in_virtual_time
async def test_an_update_from_the_future_changes_nothing() -> None:
    bench = Bench()
    bench.driver.received("b", update(now_hybrid(AHEAD_US_MAX + 60 * SECOND_US)), "call")
    assert bench.take() == ["reply call: UpdateResponse"]
    response = bench.transport.replies[-1][1]
    assert (response.error, response.term) == (UpdateError.MALFORMED, 1)
    state = bench.raft.state
    assert (state.term, state.leader_id, state.times.floor) == (1, None, 0)
    assert bench.driver._clock.timestamp() < now_hybrid(SECOND_US)
    bench.driver.close()


@in_virtual_time
async def test_operations_from_the_future_are_ignored_from_any_sender() -> None:
    """A Kudu leader sends no floor: its operations say what its clock is."""
    bench = Bench()
    operations = Operations(b"", now_hybrid(AHEAD_US_MAX + 60 * SECOND_US), 1, 1)
    request = replace(update(0), runs=(Run(2, 1, 1, Kind.DATA),), payload=operations)
    bench.driver.received("b", request, "call")
    assert bench.take() == ["reply call: UpdateResponse"] and bench.raft.state.term == 1
    bench.driver.close()


@in_virtual_time
async def test_plausible_timestamps_advance_the_clock() -> None:
    bench = Bench()
    timestamp = now_hybrid(AHEAD_US_MAX // 2)
    request = replace(update(0), runs=(Run(2, 1, 1, Kind.DATA),), payload=Operations(b"", timestamp, 1, 1))
    bench.driver.received("b", request, "call")
    assert bench.take() == ["vote 2 None"]
    assert bench.driver._clock.timestamp() > timestamp
    bench.driver.close()


@in_virtual_time
async def test_an_older_term_does_not_move_the_clock() -> None:
    bench = Bench()
    bench.driver.received("b", update(now_hybrid(AHEAD_US_MAX // 2), term=0), "call")
    assert bench.driver._clock.timestamp() < now_hybrid(SECOND_US)
    bench.driver.close()


@in_virtual_time
async def test_a_vote_from_the_future_does_not_count() -> None:
    bench = Bench()
    await until(lambda: any(isinstance(m, VoteRequest) for _, m in bench.transport.sent))
    bench.take()
    vote = VoteResponse("b", 2, True, True, time_floor=now_hybrid(AHEAD_US_MAX + 60 * SECOND_US))
    bench.driver.received("b", vote, None)
    assert bench.take() == [], "it would have to lead with that clock"
    bench.driver.received("b", replace(vote, time_floor=now_hybrid(0)), None)
    assert bench.take() == ["vote 2 a"]
    bench.driver.close()


@in_virtual_time
async def test_a_timestamp_that_a_majority_has_is_accepted_however_far_ahead() -> None:
    """A newcomer, or one that was restarted after all clocks were set right."""
    bench = Bench()
    hour = now_hybrid(3600 * SECOND_US)
    bench.driver.received("b", replace(update(hour + 5), safe_time=hour), "call")
    assert bench.take() == ["vote 2 None"] and bench.driver._clock.timestamp() > hour
    bench.driver.close()


@in_virtual_time
async def test_the_safe_time_of_a_kudu_leader_does_not_justify_a_future_timestamp() -> None:
    bench = Bench()
    hour = now_hybrid(3600 * SECOND_US)
    request = replace(update(0), runs=(Run(2, 1, 1, Kind.DATA),), payload=Operations(b"", hour, 1, 1), safe_time=hour)
    bench.driver.received("b", request, "call")
    assert bench.take() == ["reply call: UpdateResponse"] and bench.raft.state.term == 1
    bench.driver.close()


@in_virtual_time
async def test_a_candidate_whose_clock_is_ahead_alone_gets_no_vote() -> None:
    """It would append operations that nobody takes, and keep all others from winning by its newer log."""
    bench = Bench()
    request = VoteRequest("b", 5, OpId(9, 9), time_floor=now_hybrid(3600 * SECOND_US))
    bench.driver.received("b", request, "call")
    assert bench.take() == ["reply call: VoteResponse"] and bench.raft.state.term == 1
    assert (bench.transport.replies[-1][1].granted, bench.transport.replies[-1][1].denial) == (False, VoteDenial.BUSY)
    bench.driver.received("b", replace(request, time_floor=now_hybrid(0)), "call")
    assert bench.take() == ["vote 5 b"]
    bench.driver.close()


@in_virtual_time
async def test_clock_skew_is_logged_once_per_peer_until_it_is_corrected() -> None:
    bench = Bench()
    said: list[object] = []
    from consensus.member import driver

    class Ears:
        def warning(self, *parts: object) -> None:
            said.append(parts[2])

    original, driver._log = driver._log, Ears()  # type: ignore[assignment]
    try:
        for ahead_us in (60, 60, 0, 60):
            bench.driver.received("b", update(now_hybrid(ahead_us * SECOND_US)), "call")
        assert said == ["b", "b"]
    finally:
        driver._log = original
    bench.driver.close()


@in_virtual_time
async def test_a_response_from_the_future_does_not_move_the_clock() -> None:
    """What peers promise is never more than what this leader promised itself, so it cannot move anything."""
    bench = Bench()
    response = UpdateResponse("b", 1, time_floor=now_hybrid(AHEAD_US_MAX + 60 * SECOND_US))
    bench.driver.received("b", response, None)
    assert bench.driver._clock.timestamp() < now_hybrid(SECOND_US)
    bench.driver.close()
