"""The hybrid clock, on a machine's clock that the test sets."""
import inspect
import sys
from collections.abc import Callable, Iterator

import pytest
from support.racing import together

from kudu_storage._native.base import HybridClock
from kudu_storage.common.hybrid_time import AHEAD_US_MAX, TIMESTAMP_MAX, from_micros

SECOND_US = 1_000_000
BEGIN_US = 1000 * SECOND_US


class Machine:
    """Its clock can be set; `elapsed_us` is how long it runs. A clock is one of a process that talks to others."""

    def __init__(self) -> None:
        self.wall_us = BEGIN_US
        self.elapsed_us = 0
        self.looks = 0
        self.clock = HybridClock(lambda: self.wall_us, elapsed_us=self._elapsed_us)
        self.alone = HybridClock(lambda: self.wall_us)

    def _elapsed_us(self) -> int:
        self.looks += 1
        return self.elapsed_us

    def runs_for(self, seconds: float) -> None:
        self.wall_us += int(seconds * SECOND_US)
        self.elapsed_us += int(seconds * SECOND_US)


@pytest.fixture
def machine() -> Machine:
    return Machine()


def test_timestamps_rise_when_the_machines_clock_stands_still_or_goes_back(machine: Machine) -> None:
    for clock in (machine.clock, machine.alone):
        machine.wall_us = BEGIN_US
        given = [clock.timestamp() for _ in range(3)]
        machine.wall_us -= 50 * SECOND_US
        given.append(clock.timestamp())
        assert given == [from_micros(BEGIN_US, logical) for logical in range(4)]


def test_timestamps_follow_what_was_observed(machine: Machine) -> None:
    later = from_micros(BEGIN_US + 5 * SECOND_US)
    machine.clock.observe(later)
    machine.clock.observe(later - 1)
    assert machine.clock.latest == later and machine.clock.timestamp() == later + 1


def test_a_client_keeps_what_servers_said_and_nothing_of_its_own_clock(machine: Machine) -> None:
    assert machine.alone.latest == 0
    for response in (7, 9, 8):
        machine.alone.observe(response)
    assert machine.alone.latest == 9


def test_timestamps_beyond_the_maximum_clock_skew_are_rejected(machine: Machine) -> None:
    latest = from_micros(BEGIN_US + AHEAD_US_MAX, 4095)
    assert machine.clock.is_plausible(latest) and not machine.clock.is_plausible(latest + 1)
    assert machine.clock.timestamp() == from_micros(BEGIN_US), "asking changes nothing"


def test_clocks_corrected_after_running_ahead_together_accept_each_other(machine: Machine) -> None:
    machine.clock.timestamp()
    machine.wall_us -= 3600 * SECOND_US
    assert machine.clock.is_plausible(from_micros(BEGIN_US + AHEAD_US_MAX))
    assert not machine.clock.is_plausible(from_micros(BEGIN_US + AHEAD_US_MAX + 1))


def test_an_unused_clock_reading_has_no_effect(machine: Machine) -> None:
    assert machine.clock.reading() == from_micros(BEGIN_US)
    machine.wall_us -= 600 * SECOND_US
    assert machine.clock.timestamp() == from_micros(machine.wall_us)
    assert machine.clock.reading() == from_micros(machine.wall_us, 1)


# -- leaps -------------------------------------------------------------------------------------------------------------
def test_a_clock_jump_is_followed_at_a_rate_that_peers_accept(machine: Machine) -> None:
    clock = machine.clock
    clock.timestamp()
    machine.wall_us += 3600 * SECOND_US
    assert clock.timestamp() >> 12 == BEGIN_US
    machine.elapsed_us = 100 * SECOND_US
    assert clock.timestamp() >> 12 == BEGIN_US + 110 * SECOND_US
    machine.wall_us -= 3500 * SECOND_US                                 # set right
    assert clock.timestamp() >> 12 == BEGIN_US + 110 * SECOND_US
    machine.runs_for(11)
    assert clock.timestamp() >> 12 == BEGIN_US + 111 * SECOND_US


def test_a_leap_that_another_process_confirms_is_followed(machine: Machine) -> None:
    clock = machine.clock
    clock.timestamp()
    machine.wall_us += 3600 * SECOND_US
    assert clock.timestamp() >> 12 < BEGIN_US + SECOND_US
    theirs = from_micros(machine.wall_us - SECOND_US)
    assert clock.is_plausible(theirs)
    clock.observe(theirs)
    assert clock.timestamp() == from_micros(machine.wall_us)


def test_a_process_that_talks_to_no_other_follows_a_leap_at_once(machine: Machine) -> None:
    machine.alone.timestamp()
    machine.wall_us += 3600 * SECOND_US
    assert machine.alone.timestamp() == from_micros(machine.wall_us)


def test_a_clock_jump_is_reported_once(machine: Machine, caplog: pytest.LogCaptureFixture) -> None:
    machine.clock.timestamp()
    machine.wall_us += 3600 * SECOND_US
    for _ in range(3):
        machine.clock.timestamp()
    assert [record.getMessage().partition(":")[0] for record in caplog.records] == [
        "this machine's clock jumped ahead by 3600.0 s"]


def test_clocks_are_compared_once_a_second_and_not_for_each_timestamp(machine: Machine) -> None:
    for _ in range(30):
        assert machine.clock.timestamp() == from_micros(machine.wall_us)
        machine.runs_for(0.1)
    assert machine.looks == 3


# -- what is safe to read at -------------------------------------------------------------------------------------------
def test_timestamps_after_a_settled_time_are_greater_than_it(machine: Machine) -> None:
    for clock in (machine.clock, machine.alone):
        machine.wall_us = BEGIN_US
        now = from_micros(BEGIN_US)
        assert clock.settle(now) and clock.latest == now
        assert clock.timestamp() == now + 1
        machine.wall_us -= SECOND_US
        assert clock.settle(now + 1) and clock.settle(0) and clock.latest == now + 1


def test_a_future_time_is_not_safe_and_asking_changes_nothing(machine: Machine) -> None:
    for clock in (machine.clock, machine.alone):
        assert not clock.settle(from_micros(BEGIN_US) + 1) and not clock.settle(TIMESTAMP_MAX)
        assert clock.timestamp() == from_micros(BEGIN_US)


def test_reading_at_a_time_of_a_leap_does_not_confirm_it(machine: Machine) -> None:
    clock = machine.clock
    clock.timestamp()
    machine.wall_us += 3600 * SECOND_US
    assert not clock.settle(from_micros(machine.wall_us))
    assert clock.timestamp() >> 12 == BEGIN_US


# -- threads -----------------------------------------------------------------------------------------------------------
def test_a_caller_that_is_held_up_gets_no_timestamp_of_another() -> None:
    """Whoever comes between reading the machine's clock and the timestamp: a thread, a signal handler, a finalizer."""
    between: list[int] = []
    hours: Iterator[int] = iter([BEGIN_US, BEGIN_US + SECOND_US, BEGIN_US])

    def wall_us() -> int:
        now_us = next(hours)
        if not between:
            between.append(0)
            between[0] = clock.timestamp()
        return now_us

    clock = HybridClock(wall_us)
    late = clock.timestamp()
    assert between == [from_micros(BEGIN_US + SECOND_US)] and late == between[0] + 1
    assert clock.timestamp() == late + 1


@pytest.mark.parametrize("method", [HybridClock.timestamp, HybridClock.observe])
def test_the_latest_timestamp_is_read_and_written_by_native_code(method: Callable[..., object]) -> None:
    """CPython changes threads and handles signals only where it interprets."""
    assert not inspect.isfunction(method)


def test_timestamps_rise_also_behind_the_highest_that_a_peer_can_send() -> None:
    clock = HybridClock()
    clock.observe(2**64 - 1)
    assert clock.timestamp() == 2**64


def test_threads_never_get_the_same_timestamp_and_each_sees_them_rise() -> None:
    clock, given = HybridClock(elapsed_us=lambda: 0), [list[int]() for _ in range(4)]

    def take(mine: list[int]) -> None:
        for _ in range(5000):
            mine.append(clock.timestamp())
            clock.observe(mine[-1] + 2)
            mine.append(clock.timestamp())

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        together(*[lambda mine=mine: take(mine) for mine in given])
    finally:
        sys.setswitchinterval(interval)
    assert all(mine == sorted(mine) for mine in given)
    assert len({timestamp for mine in given for timestamp in mine}) == 4 * 10_000
    assert clock.latest == max(map(max, given))
