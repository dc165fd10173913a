"""The checksum scan of ksck: each tablet server checksums its replicas, at one snapshot for each tablet.

- A server scans only a few replicas at a time. A tablet starts when all its servers have a free slot.
- After a timeout, the result has the checksums that were complete.
"""
import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from kudu_storage.client.admin.health import Survey, SurveyedServer, SurveyedTable, Trouble
from kudu_storage.client.admin.placement import PlacedTablet
from kudu_storage.client.admin.single_server import TABLET_SERVER, SingleServer
from kudu_storage.client.admin.survey import trouble_of
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError
lazy from kudu_storage.client.cluster.cluster import Cluster

_AT_SNAPSHOT: Final = 2         # kudu.ReadMode
_LOOK_S: Final = 5.0            # between two looks whether there is progress


@dataclass(frozen=True, slots=True)
class ChecksumSettings:
    """The options of a checksum scan.

    Args:
        snapshot: One hybrid timestamp for all tablets. With None, each tablet is read as of the start of its scan.
        use_snapshot: False reads the latest rows, which differ between replicas while rows are being written.
        call_timeout_s: The timeout of one RPC. A server responds to each after a few seconds.
    """

    use_snapshot: bool = True
    snapshot: int | None = None
    at_once: int = 4
    cache_blocks: bool = False
    timeout_s: float = 86_400.0
    idle_timeout_s: float = 600.0
    call_timeout_s: float = 60.0


@dataclass(frozen=True, slots=True)
class ReplicaChecksum:
    """One replica's checksum, which is 0 after an error."""

    address: str
    checksum: int = 0
    trouble: Trouble | None = None


@dataclass(slots=True)
class TabletChecksum:
    """The checksums of a tablet's replicas, sorted by server UUID."""

    replicas: dict[str, ReplicaChecksum] = field(default_factory=dict)

    @property
    def has_mismatch(self) -> bool:
        return len({replica.checksum for replica in self.replicas.values() if replica.trouble is None}) > 1


@dataclass(slots=True)
class TableChecksums:
    """Checksums sorted by table name and tablet id. `trouble` says why some are missing or differ."""

    snapshot: int | None = None
    tables: dict[str, dict[str, TabletChecksum]] = field(default_factory=dict)
    trouble: Trouble | None = None


@dataclass(slots=True)
class Progress:
    """The progress of a checksum scan."""

    replicas_total: int
    replicas_done: int = 0
    rows: int = 0
    bytes_from_disk: int = 0


async def checksum_tables(cluster: Cluster, survey: Survey, settings: ChecksumSettings,
                          on_progress: Callable[[Progress, bool], None]) -> TableChecksums:
    """Checksum the surveyed tables. `on_progress` is called periodically, and with True once all is done."""
    result = TableChecksums(settings.snapshot if settings.use_snapshot else None)
    work = [(table, tablet) for table in survey.tables for tablet in table.tablets]
    if not work and survey.has_more:
        said = "No tablet replicas found." if survey.tables else "No table found."
        result.trouble = Trouble(statuses.NOT_FOUND, said)
        return result
    strange = next(((tablet, replica) for _, tablet in work for replica in tablet.replicas
                    if replica.uuid not in survey.tablet_servers), None)
    if strange is not None:
        result.trouble = Trouble(
            statuses.INVALID_ARGUMENT, f"tablet server {strange[1].uuid} hosting a replica of tablet {strange[0].id} "
                                       "not found in list of tablet servers")
        return result
    if settings.use_snapshot and not any(server.has_listed_replicas for server in survey.tablet_servers.values()):
        result.trouble = Trouble(statuses.SERVICE_UNAVAILABLE, "no tablet servers are available")
        return result
    summing = _Summing(cluster, survey, settings, Progress(sum(len(tablet.replicas) for _, tablet in work)))
    too_late = await summing.run(work, on_progress)
    for table, tablet in sorted(work, key=lambda item: (item[0].name, item[1].id)):
        if tablet.id in summing.found:
            replicas = dict(sorted(summing.found[tablet.id].items()))
            result.tables.setdefault(table.name, {})[tablet.id] = TabletChecksum(replicas)
    result.trouble = too_late or _verdict(result)
    return result


def _verdict(result: TableChecksums) -> Trouble | None:
    tablets = [tablet for tablets in result.tables.values() for tablet in tablets.values()]
    different = sum(tablet.has_mismatch for tablet in tablets)
    errors = sum(replica.trouble is not None for tablet in tablets for replica in tablet.replicas.values())
    if different:
        return Trouble(statuses.CORRUPTION, f"{different} tablet(s) had checksum mismatches")
    return Trouble(statuses.ABORTED, f"{errors} errors were detected") if errors else None


class _Summing:
    def __init__(self, cluster: Cluster, survey: Survey, settings: ChecksumSettings, progress: Progress) -> None:
        self._cluster, self._survey, self._settings, self._progress = cluster, survey, settings, progress
        self._free = dict.fromkeys(survey.tablet_servers, settings.at_once)
        self._freed = asyncio.Event()
        self.found: dict[str, dict[str, ReplicaChecksum]] = {}

    async def run(self, work: Sequence[tuple[SurveyedTable, PlacedTablet]],
                  on_progress: Callable[[Progress, bool], None]) -> Trouble | None:
        """Checksum the tablets. Returns the reason if the run ended early, otherwise None."""
        loop, settings = asyncio.get_running_loop(), self._settings
        began_at = moved_at = loop.time()
        task, rows = start_task(self._all(work), loop), 0
        try:
            while True:
                done, _ = await asyncio.wait((task,), timeout=min(_LOOK_S, settings.timeout_s, settings.idle_timeout_s))
                now = loop.time()
                if self._progress.rows != rows:
                    rows, moved_at = self._progress.rows, now
                on_progress(self._progress, bool(done))
                if done:
                    task.result()
                    return None
                if now - began_at >= settings.timeout_s:
                    return self._too_late(f"complete within the timeout of {settings.timeout_s:.3f}s")
                if now - moved_at >= settings.idle_timeout_s:
                    return self._too_late(f"make progress within the idle timeout of {settings.idle_timeout_s:.3f}s")
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    def _too_late(self, what: str) -> Trouble:
        done, total = self._progress.replicas_done, self._progress.replicas_total
        return Trouble(statuses.TIMED_OUT, f"Checksum scan did not {what}: Received results for {done} out of {total} "
                                           "expected replicas")

    async def _all(self, work: Sequence[tuple[SurveyedTable, PlacedTablet]]) -> None:
        waiting = list(work)
        async with asyncio.TaskGroup() as tasks:
            while waiting:
                self._freed.clear()
                later = []
                for table, tablet in waiting:
                    if all(self._free[replica.uuid] for replica in tablet.replicas):
                        for replica in tablet.replicas:
                            self._free[replica.uuid] -= 1
                        tasks.create_task(self._tablet(table, tablet))
                    else:
                        later.append((table, tablet))
                waiting = later
                if waiting:
                    await self._freed.wait()

    async def _tablet(self, table: SurveyedTable, tablet: PlacedTablet) -> None:
        servers = [self._survey.tablet_servers[replica.uuid] for replica in tablet.replicas]
        snapshot, trouble = await self._snapshot(servers)
        await asyncio.gather(*(self._replica(table, tablet.id, server, snapshot, trouble) for server in servers))

    async def _snapshot(self, servers: Sequence[SurveyedServer]) -> tuple[int | None, Trouble | None]:
        """The time by the first server that tells it."""
        if not self._settings.use_snapshot or self._settings.snapshot is not None:
            return self._settings.snapshot, None
        for server in servers:
            if server.has_listed_replicas:
                try:
                    return await self._server(server).timestamp(), None
                except ClusterError:
                    continue
        return None, Trouble(statuses.ABORTED, "no healthy peer was available to provide a timestamp")

    def _server(self, server: SurveyedServer) -> SingleServer:
        return SingleServer(self._cluster.servers, parse_addresses(server.address)[0], self._settings.call_timeout_s)

    async def _replica(self, table: SurveyedTable, tablet_id: str, server: SurveyedServer, snapshot: int | None,
                       trouble: Trouble | None) -> None:
        checksum = 0
        if trouble is None:
            try:
                checksum = await self._sum(table, tablet_id, server, snapshot)
            except ClusterError as error:
                trouble = trouble_of(error)
        self.found.setdefault(tablet_id, {})[server.uuid] = ReplicaChecksum(server.address, checksum, trouble)
        self._progress.replicas_done += 1
        self._free[server.uuid] += 1
        self._freed.set()

    async def _sum(self, table: SurveyedTable, tablet_id: str, server: SurveyedServer, snapshot: int | None) -> int:
        single = self._server(server)
        request = pb.ChecksumRequestPB(call_seq_id=0)
        new = request.new_request
        new.tablet_id, new.cache_blocks = tablet_id.encode(), self._settings.cache_blocks
        for column in table.columns:
            projected = new.projected_columns.add()
            projected.CopyFrom(column)
            for name in ("id", "encoding", "compression", "cfile_block_size", "comment"):
                projected.ClearField(name)
        if snapshot is not None:
            new.read_mode, new.snap_timestamp = _AT_SNAPSHOT, snapshot
        if table.authz_token is not None:
            new.authz_token.CopyFrom(table.authz_token)
        scanner_id, calls = b"", 0
        while True:
            response: pb.ChecksumResponsePB = await single.call(TABLET_SERVER, "Checksum", request)
            self._progress.rows += response.rows_checksummed
            self._progress.bytes_from_disk += (response.resource_metrics.cfile_cache_miss_bytes
                                               + response.resource_metrics.cfile_cache_hit_bytes)
            if not response.has_more_results:
                return int(response.checksum)
            scanner_id, calls = response.scanner_id or scanner_id, calls + 1
            request = pb.ChecksumRequestPB(call_seq_id=calls)
            request.continue_request.scanner_id = scanner_id
            request.continue_request.previous_checksum = response.checksum
