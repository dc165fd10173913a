"""Repeats the survey of ksck until elections and DDL in flight have settled.

A survey asks the master before the tablet servers. So a tablet that is being created or dropped looks broken, and on a
cluster with frequent DDL some tablet always does.
"""
import asyncio
from dataclasses import replace
from typing import Final

from kudu_storage.client.admin.doctor.probes import RETRY_S
from kudu_storage.client.admin.health import Report, Survey, TabletHealth, judge
from kudu_storage.client.admin.survey import SurveySettings, survey
from kudu_storage.client.cluster.deadlines import Deadline
lazy from kudu_storage.client.cluster.cluster import Cluster

_SETTLING_S: Final = 3.0


async def settled_survey(cluster: Cluster, timeout_s: float, start_wait_s: float) -> tuple[Survey, Report]:
    """Return the last survey, and its report without the tablets that are newer than the first and not ready yet.

    If a server fails, the survey is not repeated: that is a finding anyway, and each survey would wait for it.
    """
    settings = SurveySettings(timeout_s, with_soft_deleted=True, start_wait_s=start_wait_s)
    report = judge(found := await survey(cluster, settings))
    older, deadline = {tablet.id for tablet in report.tablets}, Deadline(min(timeout_s, _SETTLING_S))
    while _unhealthy(report) & older and _all_respond(found) and deadline.left_s > RETRY_S:
        await asyncio.sleep(RETRY_S)
        report = judge(found := await survey(cluster, settings))
    if _all_respond(found) and (unready := _unhealthy(report) - older):
        report = judge(replace(found, tables=[
            replace(table, tablets=[tablet for tablet in table.tablets if tablet.id not in unready])
            for table in found.tables]))
    return found, report


def _unhealthy(report: Report) -> set[str]:
    return {tablet.id for tablet in report.tablets if tablet.health is not TabletHealth.HEALTHY}


def _all_respond(found: Survey) -> bool:
    return found.stopped_by is None and all(server.trouble is None for server in found.tablet_servers.values()) \
        and all(master.trouble is None for master in found.masters)
