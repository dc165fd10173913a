"""Collects the doctor's evidence: the survey of ksck, and the few facts that a repair needs beyond it."""
from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kudu_storage.admin.doctor.findings import Evidence
from kudu_storage.admin.health import SurveyedServer, judge
from kudu_storage.admin.remote_replicas import RemoteReplicas
from kudu_storage.admin.single_server import CATALOG
from kudu_storage.admin.survey import SurveySettings, survey
from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.errors import ClusterError

if TYPE_CHECKING:
    from kudu_storage.client.cluster.cluster import Cluster

_FAILED_AFTER: Final = "follower_unavailable_considered_failed_sec"
_DIRECTORIES: Final = ("fs_wal_dir", "fs_data_dirs", "fs_metadata_dir")


async def examine(cluster: Cluster, timeout_s: float) -> Evidence:
    """Ask all servers, concurrently. What a server fails to report is left out."""
    evidence = Evidence(judge(await survey(cluster, SurveySettings(timeout_s))))
    found = evidence.report.survey
    wanted: dict[str, list[str]] = {uuid: [] for uuid, server in found.tablet_servers.items() if server.trouble is None}
    for tablet in evidence.report.tablets:
        for replica in () if tablet.has_majority else tablet.replicas:
            if replica.is_running and replica.uuid in wanted:
                wanted[replica.uuid].append(tablet.id)

    async def ask(server: SurveyedServer, tablet_ids: list[str], flag_names: tuple[str, ...]) -> dict[str, str]:
        replicas = RemoteReplicas(cluster.servers, parse_addresses(server.address)[0], timeout_s)
        for tablet_id in tablet_ids:
            try:
                evidence.last_op_ids[tablet_id, server.uuid] = await replicas.last_op_id(server.uuid, tablet_id)
            except ClusterError as error:
                if isinstance(error, TimeoutError):     # each further tablet would cost another timeout
                    return {}
        with suppress(ClusterError):
            return {flag.name: flag.value for flag in await replicas.server.flags(names=flag_names)}
        return {}

    for flags in await asyncio.gather(*(ask(found.tablet_servers[uuid], tablet_ids, (_FAILED_AFTER,))
                                        for uuid, tablet_ids in wanted.items())):
        evidence.failed_after_s = int(flags.get(_FAILED_AFTER, evidence.failed_after_s))
    for master in found.masters:
        if found.stopped_by is not None and master.trouble is None:
            evidence.master_directories[master.uuid] = await ask(master, [CATALOG], _DIRECTORIES)
    return evidence
