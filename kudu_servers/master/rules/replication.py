"""The policy for re-replication and eviction: whether to add or evict a replica, given the leader's health report.

- The replacement comes before the eviction: a voter is evicted only if the replication factor is met without it.
- The exception is a voter that has failed unrecoverably and cannot be replaced first. Its server then gets a new copy.
- The leader is never evicted, and no change is requested that the healthy voters could not commit. A leader that is
  marked for replacement is asked to step down once its replacement is a voter.
- The leader's report is not trusted blindly. A replica on a server that the master presumes dead does not justify
  evicting another, and only a failure that the master has seen itself takes a tablet below a majority of its
  replication factor.
- A duplicate, which shares its machine with a better replica, is replaced like one that is marked for replacement. It
  is evicted before those, so that the replicas that are left are on as many machines as possible.
"""
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from kudu_storage.client.admin.rebalancing.machines import Machines
from kudu_storage.common.majority import is_majority
from kudu_storage.common.protos import pb


class Health(IntEnum):
    """HealthReportPB.HealthStatus."""

    FAILED = 0
    HEALTHY = 1
    FAILED_UNRECOVERABLE = 2
    UNKNOWN = 999


_FAILED: Final = (Health.FAILED, Health.FAILED_UNRECOVERABLE)


class ReportedReplica(NamedTuple):
    server: bytes
    health: int = Health.HEALTHY
    votes: bool = True
    promote: bool = False
    replace: bool = False
    is_duplicate: bool = False      # It shares its machine with a better replica.

    @property
    def is_leaving(self) -> bool:
        return self.replace or self.is_duplicate


@dataclass(frozen=True, slots=True)
class Facts:
    """What the master knows about servers, independently of the tablet's leader.

    Attributes:
        has_spare: A server without a replica of the tablet can take one.
        dead: The servers that are presumed dead.
        failed: The servers that reported the failure of their own replica.
    """

    has_spare: bool = True
    in_maintenance: Collection[bytes] = ()
    dead: Collection[bytes] = ()
    failed: Collection[bytes] = ()


def replicas_of(config: pb.RaftConfigPB) -> list[ReportedReplica]:
    """Return the replicas in a leader's configuration, with their health."""
    return [ReportedReplica(peer.permanent_uuid, peer.health_report.overall_health, peer.member_type == peer.VOTER,
                            peer.attrs.promote, peer.attrs.replace) for peer in config.peers]


def is_fully_replicated(replicas: Sequence[ReportedReplica], factor: int) -> bool:
    """Return whether the tablet has exactly `factor` healthy voters, so that nothing needs to change."""
    return len(replicas) == factor and all(one.votes and one.health == Health.HEALTHY and not one.is_leaving
                                           for one in replicas)


def failing_without_space(replicas: Sequence[ReportedReplica], full: Collection[bytes]) -> list[ReportedReplica]:
    """Return the replicas, with those of unknown health on a server that is out of space marked as failed.

    The leader never reports that, because the server keeps responding while it rejects operations and tablet copies.
    """
    return [one._replace(health=Health.FAILED) if one.health == Health.UNKNOWN and one.server in full else one
            for one in replicas]


def failing_when_dead(replicas: Sequence[ReportedReplica], facts: Facts) -> list[ReportedReplica]:
    """Return the replicas, with those that are still being added on a server that is presumed dead marked as failed.

    The leader waits for them as long as for a voter. But they have no data that is worth it, and they keep any other
    server from getting the replica.
    """
    return [one._replace(health=Health.FAILED) if one.promote and not one.votes and one.server in facts.dead
            and one.server not in facts.in_maintenance else one for one in replicas]


def with_duplicates(replicas: Sequence[ReportedReplica], leader: bytes,
                    machines: Machines[bytes]) -> list[ReportedReplica]:
    """Return the replicas, with the duplicates marked.

    A voter is no duplicate of a non-voter, and a non-voter is none of the replica that it is to replace.
    """
    if not machines.names:
        return list(replicas)
    marked: dict[bytes, ReportedReplica] = {}
    for one in sorted(replicas, key=lambda one: (not one.votes, _badness(one), one.server != leader)):
        better = marked if one.votes else staying(list(marked.values()))
        marked[one.server] = one._replace(is_duplicate=machines.neighbor(one.server, better) is not None)
    return [marked[one.server] for one in replicas]


def staying(replicas: Sequence[ReportedReplica], in_maintenance: Collection[bytes] = ()) -> list[bytes]:
    """Return the servers that have or will have a voter. One in maintenance mode is expected to come back."""
    return [one.server for one in replicas if (not one.replace if one.votes else one.promote) and not one.is_duplicate
            and (one.health not in _FAILED or one.server in in_maintenance)]


def needs_another(replicas: Sequence[ReportedReplica], factor: int, facts: Facts) -> bool:
    """Return whether to add a replica."""
    return len(staying(replicas, facts.in_maintenance)) < factor and _can_commit(replicas)


def to_evict(replicas: Sequence[ReportedReplica], leader: bytes, factor: int, facts: Facts) -> bytes | None:
    """Return the server whose replica should be evicted now, or None."""
    replicas = [one._replace(health=Health.UNKNOWN) if one.health == Health.HEALTHY and one.server in facts.dead
                else one for one in replicas]       # A replica on a dead server does not justify evicting another.
    others = sorted((one for one in replicas if one.server != leader), key=_badness, reverse=True)
    for votes, may_go in ((False, _learner_may_go), (True, _voter_may_go)):
        worst = next((one for one in others if one.votes == votes), None)
        rest = [one for one in replicas if one is not worst]
        if worst is not None and _can_commit(rest) and may_go(worst, rest, factor, facts):
            return worst.server
    return None


def leader_must_step_down(replicas: Sequence[ReportedReplica], leader: bytes, factor: int) -> bool:
    """Return whether only its leadership keeps a replica that is marked for replacement from being evicted."""
    rest = [one for one in replicas if one.server != leader]
    return any(one.server == leader and one.replace and
               (_successor_count(one, rest) if one.is_duplicate else _good_count(rest)) >= factor for one in replicas)


def _learner_may_go(learner: ReportedReplica, rest: list[ReportedReplica], factor: int, _: Facts) -> bool:
    return learner.health in _FAILED or _good_count(rest) >= factor


def _voter_may_go(voter: ReportedReplica, rest: list[ReportedReplica], factor: int, facts: Facts) -> bool:
    voters = [one for one in rest if one.votes]
    if len(voters) >= factor:       # The replication factor is met without it.
        if voter.health in _FAILED:
            return True
        return (_successor_count(voter, rest) if voter.is_leaving else _good_count(rest)) >= factor
    is_coming = any(not one.votes and one.promote and one.health not in _FAILED for one in rest)
    will_be_replaced = _can_commit([voter, *rest]) and \
        (is_coming or (facts.has_spare and voter.server not in facts.in_maintenance))
    # Only an unrecoverable voter goes before its replacement.
    if voter.health != Health.FAILED_UNRECOVERABLE or will_be_replaced:
        return False
    # Only a failure that the master has seen itself takes a tablet below a majority.
    return is_majority(len(voters), factor) or voter.server in facts.dead or voter.server in facts.failed


def _badness(one: ReportedReplica) -> tuple[bool, ...]:
    return (one.health == Health.FAILED_UNRECOVERABLE, one.health in _FAILED, one.is_duplicate, one.replace,
            one.health != Health.HEALTHY)


def _successor_count(leaving: ReportedReplica, rest: Sequence[ReportedReplica]) -> int:
    """Count the healthy voters that can do without this one. A duplicate does not make up for a lost machine."""
    return sum(one.votes and one.health == Health.HEALTHY and (leaving.is_duplicate or not one.is_duplicate)
               for one in rest)


def _good_count(replicas: Sequence[ReportedReplica]) -> int:
    return sum(one.votes and one.health == Health.HEALTHY and not one.is_leaving for one in replicas)


def _can_commit(replicas: Sequence[ReportedReplica]) -> bool:
    healths = [one.health for one in replicas if one.votes]
    return is_majority(healths.count(Health.HEALTHY), len(healths))
