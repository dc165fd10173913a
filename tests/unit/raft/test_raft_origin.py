"""Who may vote in a new directory: the questions of a first start, step by step. Stories are in tests/scenarios."""
from consensus.raft import effects as fx
from consensus.raft.configuration import voters
from consensus.raft.core import Raft
from consensus.raft.inputs import Input, Start, Tick
from consensus.raft.messages import UpdateRequest, VoteRequest, VoteResponse
from consensus.raft.origin import Origin
from consensus.raft.refusals import UpdateError
from consensus.raft.state import Recovered
from kudu_storage.common.opid import MINIMUM_OPID

NOW = 10_000_000


class New:
    """Replica `a` in a new directory."""

    def __init__(self) -> None:
        self.core = Raft("a", Recovered(voters("a", "b", "c"), origin=Origin(7, False)))
        self.now_us = NOW
        self.effects = self.step(Start())

    def step(self, event: Input, passed_us: int = 1000) -> list[fx.Effect]:
        self.now_us += passed_us
        self.effects = self.core.step(event, self.now_us, 0.0, self.now_us)
        self.core.check()
        return self.effects

    def question(self) -> VoteRequest:
        asked = [e.message for e in self.effects if isinstance(e, fx.Send)]
        assert asked and isinstance(asked[0], VoteRequest) and asked[0].incarnation == 7
        return asked[0]

    def respond(self, name: str, incarnation: int, question: VoteRequest) -> list[fx.Effect]:
        return self.step(VoteResponse(name, question.term, True, False, incarnation=incarnation))

    @property
    def admitted(self) -> bool:
        return self.core.state.origin.admitted


def test_two_probe_rounds_with_the_same_incarnation_ids_bootstrap_a_group() -> None:
    a = New()
    first = a.question()
    a.respond("b", 8, first)
    a.respond("c", 9, first)
    second = a.question()
    a.respond("b", 8, second)
    assert not a.admitted
    (persisted,) = [e for e in a.respond("c", 9, second) if isinstance(e, fx.PersistOrigin)]
    assert persisted.origin == Origin(7, True, (("a", 7), ("b", 8), ("c", 9)), group_id=7)


def test_members_that_were_new_at_different_times_are_no_first_start() -> None:
    """One after the other lost its files and was taken back. Each said that it was new, and the group went on."""
    a = New()
    a.step(VoteRequest("b", 1, MINIMUM_OPID, True, incarnation=8))
    a.step(VoteRequest("c", 1, MINIMUM_OPID, True, incarnation=9))
    question = a.question()
    a.step(VoteResponse("b", question.term, True, False))          # it has files now
    a.respond("c", 9, question)
    assert not a.admitted


def test_an_admitted_member_counts_as_new_until_its_first_term() -> None:
    for term, incarnation in ((0, 8), (1, 0)):
        b = Raft("b", Recovered(voters("a", "b", "c"), term=term, origin=Origin(8)))
        b.step(Start(), NOW, 0.0, NOW)
        for asks, reported in ((7, incarnation), (0, 0)):
            effects = b.step(VoteRequest("a", 1, MINIMUM_OPID, True, incarnation=asks), NOW, 0.0, NOW)
            (reply,) = [e for e in effects if isinstance(e, fx.Reply)]
            assert reply.message.incarnation == reported  # type: ignore[union-attr]


def test_a_stale_response_or_one_with_another_incarnation_id_does_not_count() -> None:
    a = New()
    first = a.question()
    a.respond("b", 8, first)
    a.respond("c", 9, first)
    second = a.question()
    a.respond("b", 8, first)
    a.respond("c", 9, second)
    assert not a.admitted
    a.respond("b", 88, second)      # emptied again meanwhile
    assert not a.admitted
    a.step(Tick(), 600_000)
    third = a.question()
    a.respond("b", 88, third)
    a.respond("c", 9, third)
    assert a.admitted


def test_a_founder_must_name_the_current_incarnation_id() -> None:
    for founders, admitted in (((("a", 6), ("b", 8), ("c", 9)), False), ((("a", 7), ("b", 8), ("c", 9)), True)):
        a = New()
        a.step(VoteRequest("b", 1, MINIMUM_OPID, True, founders=founders))
        assert a.admitted is admitted


def test_only_a_leader_that_names_this_incarnation_id_is_followed() -> None:
    a = New()
    for admits in (0, 6):
        (reply,) = a.step(UpdateRequest("b", 4, MINIMUM_OPID, 0, admits=admits))
        assert isinstance(reply, fx.Reply) and reply.message.incarnation == 7
        assert reply.message.error is UpdateError.EMPTIED  # type: ignore[union-attr]  # an update's response
        assert (a.core.state.term, a.core.state.leader_id) == (0, None)
    effects = a.step(UpdateRequest("b", 4, MINIMUM_OPID, 0, admits=7))
    assert [type(e) for e in effects[:1]] == [fx.PersistOrigin], "before anything else"
    assert (a.core.state.term, a.core.state.leader_id) == (4, "b")
