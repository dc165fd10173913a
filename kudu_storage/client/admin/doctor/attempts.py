"""The doctor's findings about repairs that the servers have tried in vain. Pure.

They replace what the placement of the replicas would let the doctor predict.
"""
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from kudu_storage.client.admin.advice import Command, Step
from kudu_storage.client.admin.doctor.findings import Evidence, Finding
from kudu_storage.client.admin.health import TabletHealth, TabletReport
from kudu_storage.client.admin.remote_replicas import data_state_of
from kudu_storage.common.protos import pb
from kudu_storage.common.report_text import counted
from kudu_storage.errors import NoSpace

_COUNT_MIN: Final = 2               # A single failure is often a race with an election.
_RECENT_MS: Final = 60_000          # Retries are at most 10 s apart.
_Failure = tuple[TabletReport, pb.FailedAttemptPB]


def attempt_findings(evidence: Evidence) -> Iterator[Finding]:
    """Yield a finding for each server and kind of failure, with the unhealthy tablets that it keeps from healing."""
    unhealthy = {tablet.id: tablet for tablet in evidence.report.tablets if tablet.health is not TabletHealth.HEALTHY}
    groups: dict[tuple[str, str, str], list[_Failure]] = defaultdict(list)
    for uuid, health in sorted(evidence.health.items()):
        for one in health.failed_attempts:
            if (tablet := unhealthy.get(one.tablet_id)) is not None and _is_current(one, tablet, uuid):
                groups[uuid, one.action, one.error_kind].append((tablet, one))
    tservers = evidence.report.survey.tablet_servers
    explained = {tablet.id for (uuid, *_), failed in groups.items() if uuid in tservers for tablet, _ in failed}
    for (uuid, *_), group in groups.items():
        # A master's failure often only follows from a tablet server's.
        failed = [one for one in group if uuid in tservers or one[0].id not in explained]
        if failed:
            last = min((one for _, one in failed), key=lambda one: one.age_ms)
            yield Finding(f"{evidence.named(uuid)} has failed to {last.action} {last.age_ms // 1000} s ago, after "
                          f"{counted(last.count - 1, 'earlier failure')}: {last.error.rstrip('.')}.",
                          list(_steps(evidence, uuid, failed)), [tablet for tablet, _ in failed])


def _is_current(attempt: pb.FailedAttemptPB, tablet: TabletReport, uuid: str) -> bool:
    """Whether the server keeps failing. A replica that is being copied again may take long to."""
    replica = next((one for one in tablet.replicas if one.uuid == uuid), None)
    is_copying = replica is not None and replica.status is not None \
        and data_state_of(replica.status) == "TABLET_DATA_COPYING"
    return attempt.count >= _COUNT_MIN and (attempt.age_ms < _RECENT_MS or is_copying) \
        and not (replica is not None and replica.is_running)


def _steps(evidence: Evidence, uuid: str, failed: Sequence[_Failure]) -> Iterator[Step]:
    tablets, (_, first) = [tablet for tablet, _ in failed], failed[0]
    server, health = evidence.servers[uuid], evidence.health[uuid]
    if uuid not in evidence.report.survey.tablet_servers:
        yield Step("Remove the cause that it names. If that is the tablet's leader, let another replica lead:",
                   _step_downs(evidence, tablets))
    elif first.error_kind == NoSpace.kind:
        yield Step("On that server, free some space or enlarge the disk. It keeps trying.")
        if kept := [tablet for tablet in tablets if tablet.has_majority and tablet.id in server.replicas
                    and data_state_of(server.replicas[tablet.id]) == "TABLET_DATA_READY"]:
            yield Step("Or give up the rows that only its replicas may have. Stop the server, run this on its machine, "
                       "and start it again.",
                       [Command("local_replica delete", [tablet.id], health.directory_flags, is_offline=True)
                        for tablet in kept])
    elif first.is_local:
        yield Step("Mount, repair or replace the disk that it names, and restart the server now. It keeps trying "
                   "meanwhile. If it then does not start, give it empty directories.")
    else:
        yield Step("Check the network and the log of the copy's source. To copy from another replica, let that lead:",
                   _step_downs(evidence, tablets))


def _step_downs(evidence: Evidence, tablets: Sequence[TabletReport]) -> list[Command]:
    return [Command("tablet leader_step_down", [evidence.masters, tablet.id]) for tablet in tablets]


def lost_follower_findings(evidence: Evidence) -> Iterator[Finding]:
    """Report the voters that run, which satisfies ksck, although their leaders cannot replicate to them."""
    tablets = {tablet.id: tablet for tablet in evidence.report.tablets}
    groups: dict[tuple[str, str], list[tuple[TabletReport, str]]] = defaultdict(list)
    for leader, health in sorted(evidence.health.items()):
        for one in health.lost_followers:
            tablet = tablets.get(one.tablet_id)
            if tablet is not None and any(replica.uuid == one.uuid and replica.is_voter and replica.is_running
                                          for replica in tablet.replicas):
                groups[one.uuid, one.error].append((tablet, evidence.servers[leader].address))
    for (uuid, error), found in groups.items():
        yield Finding(f"{evidence.named(uuid)} has replicas that their leaders cannot replicate to: "
                      f"{error.rstrip('.') or 'they need operations that log GC has removed'}.", [
            Step("Unless they are replaced within seconds, overwrite them with copies of their leaders:",
                 [Command("remote_replica copy", [tablet.id, leader, evidence.servers[uuid].address], ["--force_copy"])
                  for tablet, leader in found])], [tablet for tablet, _ in found])
