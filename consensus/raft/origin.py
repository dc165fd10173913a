"""A replica's incarnation id and group id, which reveal whether it may have lost votes or operations. Pure.

A member whose directory was lost restarts under its old name, but has forgotten its votes and acknowledgements. If it
voted again, a candidate that lacks committed operations could win. Yet its empty directory looks like that of a group's
first start. So each empty directory gets a random incarnation id (`incarnation`), and its replica neither votes nor
acknowledges anything until it is *admitted* in one of three ways:

- As an initial member (`founders`): at one moment, all members of the initial config were new. The replica learns the
  incarnation ids of all others and probes them again. If all respond with the same ids, they were new when it sent the
  probe (group_bootstrap.py).
- Because an initial member lists this very incarnation id: the replica took part, and has lost nothing since.
- By a leader that readmits it. After learning the incarnation id, the leader has committed an operation under a config
  in which the replica is not a voter. So a majority of the others follows this leader, and no candidate can still win
  with the replica's earlier promises (readmission.py).

Admission is durable before anything that depends on it. Replicas written by releases without incarnation ids count as
admitted. For the probes, a member in term 0 is new whether or not it is admitted: it has neither voted nor acknowledged
anything.

If all members lose their data, they bootstrap a new group with the same names, terms and indexes as the old one. If a
directory of the old group then returns, only the *group id* tells the two apart. Initial members derive it from their
incarnation ids, and every request carries it. It is 0 for tablets, and for groups that an earlier release bootstrapped.

- A replica accepts no operation from a leader with another group id, and denies such a candidate its vote. Initial
  members can disagree on the id if one of them lost its data during the first start. So a replica that knows of no
  committed operation yields to a leader with a later term than its log, and discards that log.
- A lone founder has no peer to probe. If another group then treats it as a member, it has lost its directory. It
  returns to that group, or stops if it has accepted operations meanwhile (replica/first_start.py).

A replica may also lack only a part of what it has acknowledged: its log was corrupt, or it was readmitted and has not
caught up. Its *vote floor* is then an OpId that covers all such operations. Until its log reaches that, it starts no
election, and votes only for candidates whose logs do (R17). If the extent of a loss is unknown, the replica waits to be
readmitted, and does not count as new for the probes.
"""
from typing import Final

from consensus.raft.value import value
from kudu_storage.common.opid import MINIMUM_OPID, OpId

# The initial members of a group: their names and incarnation ids, sorted.
Founders = tuple[tuple[str, int], ...]
UNKNOWN_FLOOR: Final = OpId(1 << 62, 1 << 62)


@value
class Origin:
    """`incarnation` is an id, or 0. `founders` are the initial members; empty if a leader admitted this replica.
    """

    incarnation: int = 0
    admitted: bool = True
    founders: Founders = ()
    group_id: int = 0
    vote_floor: OpId = MINIMUM_OPID
    lost_term: int = 0      # No lost operation had a later term. It is 0 if that is unknown, or without a floor.

    def conflicts_with(self, group_id: int) -> bool:
        """Whether a request with this id is known to come from another group."""
        return group_id != self.group_id and 0 not in (group_id, self.group_id)


def group_id_of(founders: Founders) -> int:
    """Incarnation ids are random, so the lowest one identifies a group."""
    return min((incarnation for _, incarnation in founders), default=0)


OLD_FILES: Final = Origin()
