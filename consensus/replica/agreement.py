"""Decides whose outcome of an operation counts, and which results a member may deliver. Pure.

It knows this member's outcomes, and what each peer has last reported of its own. comparison.py feeds it and acts on it.

- Up to `agreed_index`, this member's outcomes are those that count.
- An own error, a voter that differs, or the first use of a code version puts the member in doubt. It delivers no result
  until that is settled, or until it has gone on as the leader.
- A leader whose followers are late goes on without them, and only the calls whose operations have raised still wait. It
  never goes on while a voter disputes an outcome, unless that is a success which it may have acknowledged. Nor does it
  after a suspect error, or before the members have compared the state with which they began.
- A voter that has no record of an operation abstains. If all that respond agree, abstentions count towards their
  majority. A voter that has diverged abstains from the operations after those that it had agreed on, because the
  snapshot that it waits for needs an agreement.
- An outcome that a voter has agreed on, or this member before a restart, is final and beats all votes. Outcomes are
  stored once per heartbeat interval. If a majority crashes before that, and then agrees on another outcome while the
  rest is unreachable, the rest diverges when it returns.
- An error is suspect if it was raised while handling an error of the machine, such as a quota or a full disk. It does
  not count as a vote until the leader and the other responsive voters are heard. If one has succeeded and may have
  acknowledged the operation, it never counts, even after a restart, and its member stops as after an error of the
  machine. The errors of a corrupt, overloaded or closed Log or Tablet are suspect too.
- Only a leader acknowledges an operation before it is agreed on: one of its own term, or an earlier one in response to
  a retry. Each member records those terms as led, and also those of which it has no record. For a retry, it stores the
  record first, and also waits for the agreement if a peer in doubt may have read the old one. So a member with a
  suspect error reads a peer's record again if it has read it before that error.
"""
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from consensus.raft.quorum import majority_size
from consensus.replica.outcomes import SUCCESS, SUSPECT, UNKNOWN, Outcomes, differ, may_differ, resolve, verdict_of

FOR_EVER: Final = 1 << 62
_ERRORS_KEPT_MAX: Final = 65_536
_LED_TERMS_MAX: Final = 32


class GroupView(NamedTuple):
    """What Raft knows now. `led_from` is the first index of the term that this member leads, or 0."""

    voters: Sequence[str]
    leader: str | None
    term_at: Callable[[int], int]
    led_from: int = 0
    can_ask: bool = True


class Report(NamedTuple):
    """A peer's response. It may have led `led_terms`, and all before the first of them."""

    outcomes: Outcomes
    agreed_index: int | None = None     # None if it abstains
    led_terms: tuple[int, ...] = (FOR_EVER,)

    def final_at(self, index: int) -> str:
        is_final = self.outcomes.first <= index <= min(self.outcomes.last, self.agreed_index or 0)
        return self.outcomes.at(index) if is_final else UNKNOWN


ABSTENTION: Final = Report(Outcomes(FOR_EVER, FOR_EVER))


class Divergence(NamedTuple):
    """This member's outcome of an operation is not that of `winners`, or without those, of its own earlier run."""

    op_index: int
    winners: dict[str, str]


@dataclass(slots=True)
class Peer:
    report: Report | None = None
    asked_index: int = 0        # This member had applied up to here when it asked for the report.
    matched_index: int = 0      # Its outcomes equal this member's up to here.
    is_late: bool = False       # Its last response lacked what was asked for, or did not come.


class _Ballot(NamedTuple):
    """The votes on one operation. They are the same for the following ones, up to `until`."""

    votes: dict[str, str]
    until: int
    silent: list[str]
    awaited: list[str]              # those of the silent voters that are expected to respond
    acknowledged: dict[str, str]    # the successes of voters that may have told a client


@dataclass(slots=True)
class Agreement:
    """One member's part, from the opening of its log on."""

    me: str
    own: Outcomes = field(default_factory=lambda: Outcomes(1, 0))
    earlier: Outcomes = field(default_factory=lambda: Outcomes(1, 0))       # what it had agreed on before a restart
    agreed_index: int = 0
    opened_index: int = 0       # The log or the state ended here at the opening.
    replayed_index: int = 0     # A state in memory applies up to here again, without waiting for its peers.
    owed_index: int = 0         # A leader may have acknowledged it, although it failed here.
    led_terms: tuple[int, ...] = (0,)
    term: int = 0               # `led_terms` is complete up to this one.
    doubted_index: int = 0
    passed_index: int = 0       # As the leader, it has gone on without an agreement up to here.
    contested_index: int = 0    # A peer in doubt has read the outcomes up to here.
    peers: dict[str, Peer] = field(default_factory=dict)
    divergence: Divergence | None = None

    # -- what this member has done -------------------------------------------------------------------------------------
    def record(self, index: int, outcome: str) -> None:
        """Note an outcome. The operations since the last call have succeeded."""
        if outcome == SUCCESS:
            self.own.last = max(self.own.last, index)
            return
        if len(self.own.indexes) >= 2 * _ERRORS_KEPT_MAX:
            self.own = self.own.newest(_ERRORS_KEPT_MAX)
            self.agreed_index = max(self.agreed_index, self.own.first - 1)
        self.own.add(index, outcome)
        self.doubt(index)

    def skip_first_state(self) -> None:
        """The log's first operation has the outcome that it had before, or none."""
        self.own, self.agreed_index = self.earlier.part(1, 1) if self.earlier.at(1) else Outcomes(2, 1), 1

    def record_terms(self, last: int, *, led: Sequence[int]) -> None:
        self.term = last
        self.led_terms = tuple(sorted({*self.led_terms, *led[-_LED_TERMS_MAX:]}))[-_LED_TERMS_MAX:]

    def record_retry(self, index: int, group: GroupView) -> bool:
        """Note that this operation repeats an earlier result. Returns whether that may be another leader's."""
        if self.agreed_index >= index - 1:
            return False
        first, term = max(group.term_at(self.agreed_index + 1), 0), group.term_at(index)
        if term not in self.led_terms or first == term:
            return False
        self.record_terms(self.term, led=range(first, term))
        self.doubt(self.contested_index)
        return True

    def doubt(self, index: int) -> None:
        self.doubted_index = max(self.doubted_index, index)

    # -- what the peers have done --------------------------------------------------------------------------------------
    def peer(self, name: str) -> Peer:
        return self.peers.get(name) or self.peers.setdefault(name, Peer())

    def heard(self, name: str, report: Report, first: int, last: int, group: GroupView) -> int:
        """Take the response to a request that needed `first` to `last`. Returns where the peer differs, or 0."""
        peer = self.peer(name)
        peer.report, peer.asked_index, peer.is_late = report, last, report.outcomes.last < first <= last
        index = self.own.first_difference(report.outcomes, 0) or 0
        peer.matched_index = index - 1 if index else min(self.own.last, report.outcomes.last)
        if 0 < index <= self.agreed_index and self.divergence is None:      # An agreed outcome is final.
            others = {one: its for one, its in self._finals(index, group).items() if differ(self.own.at(index), its)}
            if len(others) >= majority_size(len(group.voters)):
                self._diverge(index, others)
        return index

    def missed(self, name: str) -> None:
        """Note that a peer has not responded."""
        peer = self.peer(name)
        peer.is_late, peer.matched_index = True, 0

    def restarted(self, name: str) -> None:
        peer = self.peer(name)
        peer.report, peer.matched_index = None, 0

    def has_agreed(self, name: str, index: int) -> bool:
        """Return whether a peer has the same outcomes up to `index`, and knows that they count."""
        agreed_index = self._report_of(name).agreed_index
        return self.peer(name).matched_index >= index and (agreed_index is None or agreed_index >= index)

    # -- what may be delivered -----------------------------------------------------------------------------------------
    @property
    def cleared_index(self) -> int:
        return max(self.agreed_index, self.passed_index)

    @property
    def is_in_doubt(self) -> bool:
        return self.doubted_index > self.cleared_index

    @property
    def is_ahead_of_followers(self) -> bool:
        """Whether the leader has gone on, and its followers have not caught up since."""
        return self.passed_index > self.agreed_index

    def needed_for_read(self, index: int, led_from: int) -> int:
        """Return the index that must be cleared before a state that has the operations up to `index` is read.

        A leader's own successes need no agreement, because it has acknowledged them without one.
        """
        return max(self.doubted_index, led_from - 1 if led_from else index)

    def go_on(self, index: int, group: GroupView) -> None:
        """Clear the operations up to `index` without an agreement, unless a dispute or a doubt forbids that."""
        awaits_first_state = not self.agreed_index and self.own.at(1) != SUCCESS
        if group.led_from and self.divergence is None and not awaits_first_state and not self._is_disputed(group):
            last = self.own.last_before_suspect(self.cleared_index + 1, min(index, self.own.last))
            self.passed_index = max(self.passed_index, last)

    def stop_leading(self) -> None:
        self.passed_index = 0

    def _is_disputed(self, group: GroupView) -> bool:
        for name in group.voters:
            peer = self.peers.get(name)
            index = peer and peer.report and self.own.first_difference(peer.report.outcomes, self.agreed_index + 1)
            if index and (index < group.led_from or self.own.at(index) != SUCCESS):
                return True
        return False

    # -- the vote ------------------------------------------------------------------------------------------------------
    def judge(self, group: GroupView) -> None:
        """Raise `agreed_index` as far as the votes allow, or set `divergence`."""
        while self.divergence is None and self.agreed_index < self.own.last:
            index = self.agreed_index + 1
            until = self._repeated_until(index)
            if not (until := self._agreed_until(index, group) if until is None else until):
                break
            self.agreed_index = until
        if self.is_ahead_of_followers and self._is_disputed(group):
            self.passed_index = 0
            self.doubt(self.agreed_index + 1)

    def _repeated_until(self, index: int) -> int | None:
        """Like _agreed_until(), by this member's earlier run. Returns None if that does not tell."""
        own, earlier = self.own, self.earlier
        if 1 < index <= earlier.first - 1 <= min(earlier.last, self.replayed_index) \
                and earlier.older[:1] == own.summary_before(0)[:1] != (0,):     # Only a summary is left of these.
            if own.last < earlier.first - 1:
                return 0
            return earlier.first - 1 if own.summary_before(earlier.first) == earlier.older else self._diverge(index, {})
        if max(earlier.first, 2) <= index <= earlier.last and earlier.at(index) != UNKNOWN:
            return self._diverge(index, {}) if differ(own.at(index), earlier.at(index)) else self._alike(earlier, index)
        return None

    def _agreed_until(self, index: int, group: GroupView) -> int:
        """Return the end of a range of agreed operations that begins at `index`, or 0."""
        outcome = self.own.at(index)
        votes, until, silent, awaited, acknowledged = self._ballot(index, group)
        is_held = bool(awaited) or group.leader in silent
        if finals := self._finals(index, group):
            votes, silent = finals, []
            until = min(until, *(self._report_of(name).agreed_index or 0 for name in finals))
        elif index <= self.opened_index and any(self.peer(name).report is None for name in awaited):
            return 0        # That voter may know of an agreement that a crash has made the others forget.
        elif SUSPECT in outcome and any(differ(outcome, vote) for vote in acknowledged.values()):
            self.owed_index = index     # A client may have been told that it succeeded.
            return self._diverge(index, acknowledged)
        elif is_held and (until := self.own.last_before_suspect(index, until)) < index:
            return 0
        elif is_held or acknowledged:
            silent += [name for name, vote in votes.items() if SUSPECT in vote and differ(outcome, vote)]
        votes = resolve(votes)
        if (winner := verdict_of([votes[name] for name in votes if name not in silent], len(silent))) is not None:
            return until if not differ(outcome, winner) else \
                self._diverge(index, {name: vote for name, vote in votes.items() if not differ(vote, winner)})
        if any(differ(outcome, vote) for vote in votes.values()):
            self.doubt(index)
            return 0
        voter_count = len(group.voters)
        return until if not awaited and voter_count - len(silent) >= majority_size(voter_count) else 0

    def _ballot(self, index: int, group: GroupView) -> _Ballot:
        own, term, is_suspect = self.own, group.term_at(index), SUSPECT in self.own.at(index)
        until = own.last if index > self.earlier.last else min(own.last, max(self.earlier.first - 1, index))
        until = min(until, self.owed_index - 1) if index < self.owed_index else until
        votes, silent, awaited, acknowledged = {}, [], [], {}
        for name in group.voters:
            if name == self.me:
                peer = Peer(Report(own, led_terms=self.led_terms), own.last)
            else:
                peer = self.peer(name) if group.can_ask else Peer(ABSTENTION)
            known, _, led_terms = peer.report or Report(Outcomes(1, 0))
            has_led = term in led_terms or term < led_terms[0]
            # A record from before a suspect error is read again.
            if known.last < index or (is_suspect and peer.asked_index < index and not has_led):
                silent.append(name)
                awaited += [] if peer.is_late else [name]
            elif index < known.first:
                until = min(until, known.first - 1)
            else:
                votes[name], until = known.at(index), min(until, self._alike(known, index))
                if votes[name] in (SUCCESS, UNKNOWN) and has_led:
                    acknowledged[name] = votes[name]
        if not acknowledged and index == self.owed_index:
            acknowledged = {"its leader": SUCCESS}
        return _Ballot(votes, until, silent, awaited, acknowledged)

    def _alike(self, known: Outcomes, index: int) -> int:
        """Return the end of the range from `index` on in which one vote of `known` holds."""
        difference = None if known is self.own else self.own.first_difference(known, index, may_differ)
        return min(self.own.last, known.last) if difference is None else max(difference - 1, index)

    def _report_of(self, name: str) -> Report:
        return (self.peers[name].report if name in self.peers else None) or ABSTENTION

    def _finals(self, index: int, group: GroupView) -> dict[str, str]:
        return {name: its for name in group.voters if (its := self._report_of(name).final_at(index)) != UNKNOWN}

    def _diverge(self, index: int, winners: dict[str, str]) -> int:
        self.divergence, self.agreed_index, self.passed_index = Divergence(index, winners), index - 1, 0
        self.doubt(index)
        if winners:
            self.earlier = self.earlier.part(0, index - 1)
        return 0

    def check(self) -> None:
        """Assert the invariants."""
        assert self.agreed_index <= self.own.last and self.passed_index <= self.own.last
        assert self.divergence is None or (self.is_in_doubt and self.agreed_index == self.divergence.op_index - 1)
        repeated = self.own.part(2, self.agreed_index)
        assert repeated.first_difference(self.earlier, 2) is None, "an agreed outcome has changed"
