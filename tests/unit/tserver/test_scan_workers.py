"""The threads that read rows for scans."""
import asyncio
import weakref

from support.thread_limit import thread_limit

from kudu_servers.tserver.scans.scanners import Workers
from kudu_storage.errors import DiskError


def test_a_read_error_does_not_keep_its_scan_and_so_the_blocks_of_old_rowsets() -> None:
    class Scan:
        def next(self) -> None:
            raise DiskError("cannot open: Too many open files")

    async def main() -> None:
        workers, scan = Workers(1), Scan()
        watched, reading = weakref.ref(scan), workers.run("tablet", scan.next)
        del scan
        await workers.close()
        assert isinstance(reading.exception(), DiskError) and watched() is None

    asyncio.run(main())


def test_scans_share_a_thread_if_no_other_can_start() -> None:
    async def main() -> None:
        workers = Workers(4)
        with thread_limit(1):
            assert await asyncio.gather(*(workers.run("tablet", lambda: "rows") for _ in range(3))) == ["rows"] * 3
        await workers.close()

    asyncio.run(main())
