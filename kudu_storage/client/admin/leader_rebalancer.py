"""Spreads a cluster's tablet leaders evenly: surveys it, plans (rebalancing/leaders.py), and transfers leaderships."""
import asyncio
import sys
from collections import Counter
from contextlib import suppress
from typing import Final, NamedTuple

from kudu_storage.client.admin.health import Report
from kudu_storage.client.admin.membership import Membership, NoLeader
from kudu_storage.client.admin.rebalancer import inspect
from kudu_storage.client.admin.rebalancing.layout import TabletLayout
from kudu_storage.client.admin.rebalancing.leaders import Transfer, plan_transfers
from kudu_storage.client.admin.survey import BRIEF_START_WAIT_S, SurveySettings
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.errors import ClusterError
lazy from kudu_storage.client.cluster.cluster import Cluster

_AT_ONCE: Final = 4     # a tablet takes no writes during its transfer, and many elections slow each other down
_TRANSFER_S: Final = 5.0


class LeaderBalance(NamedTuple):
    """The number of transfers, the leaders by server address afterwards, and the tablets that were left alone."""

    transfer_count: int
    leader_counts: dict[str, int]
    skipped_count: int


async def rebalance_leaders(cluster: Cluster, timeout_s: float, *, dry_run: bool = False) -> LeaderBalance:
    """Transfer until a survey shows nothing to do. Raises ClusterError, also after `timeout_s` without progress."""
    settings, turns = SurveySettings(timeout_s, start_wait_s=BRIEF_START_WAIT_S), asyncio.Semaphore(_AT_ONCE)
    deadline, fewest, transfer_count = Deadline(timeout_s), sys.maxsize, 0

    async def attempt(transfer: Transfer) -> str | None:
        async with turns:
            try:
                await _transfer(Membership(cluster, transfer.tablet_id, timeout_s), transfer)
            except ClusterError as error:
                return error.detail
        return None

    while True:
        report = await inspect(cluster, settings)
        transfers = plan_transfers(_layouts(report), sys.maxsize)
        electing = [one.id for one in report.tablets if one.has_majority and one.confirmed_leader is None]
        if dry_run or not (transfers or electing):
            return _balance(report, transfers, transfer_count)
        errors = await asyncio.gather(*map(attempt, transfers))
        transfer_count += errors.count(None)
        if 0 < len(transfers) < fewest:
            deadline, fewest = Deadline(timeout_s), len(transfers)
        trouble = f"tablet {electing[0]} has no leader" if electing else "leaders keep changing"
        await deadline.pause(next(filter(None, errors), trouble), "rebalancing the leaders")


async def _transfer(members: Membership, transfer: Transfer) -> None:
    await members.step_down(await members.replica(transfer.leader), successor=transfer.successor)
    deadline = Deadline(_TRANSFER_S)
    while True:
        await deadline.pause(None, f"making {transfer.successor} the leader of tablet {transfer.tablet_id}")
        with suppress(NoLeader):
            if (await members.leader()).uuid != transfer.leader:
                return


def _layouts(report: Report) -> list[TabletLayout]:
    """Servers that are down, quiescing or in maintenance mode get no leaders, and keep those that they have."""
    usable = {uuid for uuid, server in report.survey.tablet_servers.items()
              if server.trouble is None and not server.is_quiescing and uuid not in report.survey.states}
    return [TabletLayout(tablet.id, (tablet.table_id,),
                         tuple(one.uuid for one in tablet.replicas if one.is_voter and one.is_running
                               and one.uuid in usable), leader, not tablet.master_members.others)
            for tablet in report.tablets if (leader := tablet.confirmed_leader or "") in usable]


def _balance(report: Report, planned: list[Transfer], transfer_count: int) -> LeaderBalance:
    leaders = {tablet.id: tablet.confirmed_leader for tablet in report.tablets}
    counts = Counter((leaders | {one.tablet_id: one.successor for one in planned}).values())
    return LeaderBalance(transfer_count + len(planned),
                         {server.address: counts[uuid] for uuid, server in report.survey.tablet_servers.items()
                          if server.trouble is None},
                         sum(one.confirmed_leader is None or bool(one.master_members.others) for one in report.tablets))
