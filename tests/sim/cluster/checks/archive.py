"""With --log_archive_dir, each closed log segment reaches the archive, and none is deleted before that."""
import contextlib
from collections.abc import Iterator

from sim.cluster import journal
from sim.cluster.admin import flag_of, healing_time_s
from sim.cluster.checks.healing import healed_census
from sim.cluster.registry import check
from sim.cluster.run import Run, Violation


@check(order=9)
def closed_segments_are_archived(run: Run) -> None:
    if not flag_of(run, "tserver", "log_archive_dir"):
        return
    archive, servers = run.cluster.archive_disk.path / "logs", healed_census(run).servers

    def unarchived() -> Iterator[str]:
        for uuid, server in servers.items():
            for log in sorted(server.wal_disk.path.glob("kudu/wals/*")) if server.kind == "tserver" else ():
                for segment in sorted(log.glob("wal-*"))[:-1]:
                    copies = sorted(archive.glob(f"{uuid}/{log.name}*/{segment.name}"))
                    run.counts["archived segments compared"] += 1
                    with contextlib.suppress(FileNotFoundError):        # Log GC may get a turn meanwhile.
                        if segment.read_bytes() not in [copy.read_bytes() for copy in copies]:
                            yield str(segment)

    run.eventually("a closed log segment is not archived", lambda: list(unarchived()), healing_time_s(run))
    for uuid, tablet_id, name in journal.records("collected"):
        if not any(archive.glob(f"{uuid}/{tablet_id}*/{name}")):
            raise Violation(f"log GC deletes a segment that is not archived\n{name} of {tablet_id} on {uuid}")
