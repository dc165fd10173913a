"""What the doctor says about the servers' scrubs. Pure."""
from collections.abc import Iterator
from typing import Final

from kudu_storage.client.admin.advice import Step
from kudu_storage.client.admin.doctor.findings import Evidence, Finding
from kudu_storage.common.report_text import counted
from kudu_storage.common.times import utc_text

_REPAIR_REPLICA: Final = (
    Step("A corrupt replica is re-replicated by itself once all other voters are running and intact, if they are a "
         "majority and run kudu-storage 0.6.0 or newer. Until then it keeps serving."),
    Step("Otherwise, if the tablet has an intact replica, make that the leader, and replace the corrupt ones one at a "
         "time with `remote_replica delete`. If it has none, restore the table from a backup."))
_REPAIR_MASTER: Final = (
    Step("Once the other masters are intact and a majority, this one gets a new copy of the catalog by itself. A "
         "single master may not start again, so back up the tables before you stop it."),)


def scrub_findings(evidence: Evidence) -> Iterator[Finding]:
    for uuid, health in evidence.health.items():
        scrub, name = health.scrub, evidence.named(uuid)
        if corrupt := set(scrub.corrupt_tablet_ids):
            yield Finding(f"{name} has corrupt, missing or unreadable files in {counted(len(corrupt), 'replica')}, "
                          f"which its scrub has found: {scrub.problem.rstrip('.')}.",
                          _REPAIR_REPLICA if uuid in evidence.report.survey.tablet_servers else _REPAIR_MASTER,
                          [tablet for tablet in evidence.report.tablets if tablet.id in corrupt])
        if scrub.overdue_count:
            yield Finding(f"{name} has not completed the scrub of {counted(scrub.overdue_count, 'replica')} for more "
                          "than twice its --scrub_interval_sec.",
                          [Step("Raise its --scrub_bytes_per_sec or the interval.")], is_warning=True)
        if scrub.error:
            yield Finding(f"{name} has an error in its scrub: {scrub.error.rstrip('.')}.", [], is_warning=True)


def scrub_summary(evidence: Evidence) -> str:
    """Return a line with the time of the oldest pass, or nothing if no replica has a scrub."""
    scrubs = [health.scrub for health in evidence.health.values() if health.HasField("scrub")]
    if not scrubs:
        return ""
    servers = f"The scrub runs on {len(scrubs)} of {counted(len(evidence.servers), 'server')}"
    if not all(scrub.HasField("last_pass") for scrub in scrubs):
        return f"{servers}, and has not completed its first pass over all their replicas yet.\n"
    oldest = utc_text(min(scrub.last_pass for scrub in scrubs))
    return f"{servers}, and has completed a pass over each of their replicas since {oldest}.\n"
