"""The threads that read rows for scans."""
from __future__ import annotations

import asyncio
import weakref

from kudu_servers.tserver.scans.workers import Workers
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
