"""A search of all states that three members' Agreements can reach, for each assignment of outcomes to two operations.

A step applies an operation, delivers a peer's current report, or lets the leader go on. A diverged member is silent.
"""
import itertools
import pickle
import random

import pytest
from support.effort import tries

from consensus.replica.agreement import Agreement, GroupView, Report
from consensus.replica.outcomes import SUCCESS, SUSPECT, Outcomes, differ

NAMES, LEADER, FIRST = "abc", "a", 2        # The log's first operation has no outcome.
ERROR, QUOTA = "KeyError\t", f"KeyError\t{SUSPECT}"


def view_of(name):
    return GroupView(NAMES, LEADER, lambda index: 1, int(name == LEADER))


class Member:
    """The states that one member has reached, by number. Each step from one of them is computed only once."""

    def __init__(self, name, outcomes):
        self.name, self.outcomes, self.cores, self._numbers, self._steps = name, outcomes, [], {}, {}
        led_terms = (0, 1) if name == LEADER else (0,)
        self._number_of(Agreement(name, Outcomes(FIRST, 1), agreed_index=1, led_terms=led_terms))

    def _number_of(self, core):
        for other in sorted(set(NAMES) - {self.name}):
            core.peer(other).matched_index = 0      # No decision depends on it.
        if (key := repr(core)) not in self._numbers:
            self._numbers[key] = len(self.cores)
            self.cores.append(core)
        return self._numbers[key]

    def after(self, number, peer=None, seen=None):
        """Return the state after hearing from a peer in the state `seen`, or else after a step of its own."""
        if (number, peer, seen) not in self._steps:
            core, group = pickle.loads(pickle.dumps(self.cores[number])), view_of(self.name)
            if core.divergence is None:
                self._step(core, group, peer, seen)
                core.judge(group)
                core.check()
            self._steps[number, peer, seen] = self._number_of(core)
        return self._steps[number, peer, seen]

    def _step(self, core, group, peer, seen):
        if peer is None and core.is_in_doubt:
            core.go_on(core.doubted_index, group)
        elif peer is None and (index := core.own.last + 1) < FIRST + len(self.outcomes):
            core.record(index, self.outcomes[index - FIRST])
        elif peer is not None and core.agreed_index < core.own.last:
            if (other := peer.cores[seen]).divergence:
                core.missed(peer.name)
            else:
                report = Report(other.own.part(0, other.own.last), other.agreed_index, other.led_terms)
                core.heard(peer.name, report, core.agreed_index + 1, core.own.last, group)


def search(outcomes, check):
    """Call `check` for each state, and return those from which no step leads on."""
    members = [Member(name, outcomes[name]) for name in NAMES]
    seen, waiting, ends = set(), [(0, 0, 0)], []
    while waiting:
        state = waiting.pop()
        check(cores := {member.name: member.cores[number] for member, number in zip(members, state, strict=True)})
        following = {(*state[:at], member.after(state[at], *source), *state[at + 1:])
                     for at, member in enumerate(members)
                     for source in [(), *((members[other], state[other]) for other in range(3) if other != at)]}
        ends += [cores] * (following == {state})
        waiting += following - seen - {state}
        seen |= following
    return ends


def assignments(kinds, count):
    """The followers are alike, so their order does not matter."""
    lists = list(itertools.product(kinds, repeat=count))
    return [dict(zip(NAMES, (own, *others), strict=True))
            for own in lists for others in itertools.combinations_with_replacement(lists, 2)]


def check_all_states(outcomes):
    last = FIRST + len(outcomes[LEADER]) - 1

    def check(cores):
        for at, index in enumerate(range(FIRST, last + 1)):
            assert len({bool(outcomes[name][at]) for name in NAMES if cores[name].agreed_index >= index}) <= 1
        assert not cores["b"].passed_index and not cores["c"].passed_index, "a follower has gone on alone"
        if outcomes[LEADER][0] == SUCCESS and {outcomes[name][0] for name in "bc"} <= {SUCCESS, QUOTA}:
            assert cores[LEADER].divergence is None or cores[LEADER].divergence.op_index > FIRST, "a quota has won"

    ends = search(outcomes, check)
    assert ends
    for cores in ends:
        running = [core for core in cores.values() if core.divergence is None]
        alike = [name for name in NAMES
                 if sum(not any(map(differ, outcomes[name], outcomes[other], strict=False)) for other in NAMES) >= 2]
        if QUOTA not in itertools.chain(*outcomes.values()) or len(alike) == len(NAMES):
            assert all(cores[name] in running and cores[name].agreed_index == last for name in alike), "a majority ends"
        assert running and all(core.agreed_index < last for core in running if core.me not in alike
                               and any(cores[name].agreed_index == last for name in alike))


def name_of(outcomes):
    return "-".join("".join({SUCCESS: "s", ERROR: "e", QUOTA: "q"}[one] for one in its) for its in outcomes.values())


@pytest.mark.parametrize("outcomes", assignments([SUCCESS, ERROR, QUOTA], 1), ids=name_of)
def test_members_never_agree_on_different_outcomes_and_a_majority_always_decides(outcomes):
    check_all_states(outcomes)


@pytest.mark.slow
@pytest.mark.parametrize("outcomes", random.Random(0).sample(assignments([SUCCESS, ERROR], 2), min(tries(4), 40)),
                         ids=name_of)
def test_the_same_holds_for_two_operations(outcomes):
    check_all_states(outcomes)
