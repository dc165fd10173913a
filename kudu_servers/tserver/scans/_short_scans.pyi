from collections.abc import Awaitable, Callable
from typing import final

from kudu_servers.tserver.scans.new_scan import ScanSettings
from kudu_servers.tserver.scans.ports import Readable
from kudu_servers.tserver.scans.service import ScanService
from kudu_storage._native.rows.layout import RowLayout
from kudu_storage.common.hybrid_clock import HybridClock
from kudu_storage.rpc.services import Answer, Handler, Request
from kudu_storage.tablet.scans.served_scan import ShortReader

SMALL_REQUEST_BYTES: int    # a larger request is checked by a worker: its lists may have a million values

@final
class ShortPlan:
    """How one tablet serves the scans with certain settings. `column_count` is that of their projection."""

    def __init__(self, layout: RowLayout, reader: ShortReader, column_count: int, *, is_columnar: bool,
                 reads_resident: bool) -> None: ...

@final
class ShortScans:
    """Serves scans of the latest rows that select one key, or a short range of keys.

    Args:
        settings_of: Validates the fields of a NewScanRequestPB that are not parsed natively.
        general: The handler of all other requests.
        in_worker: The handler of a short scan whose rows the event loop has tried to read in vain.
    """

    def __init__(self, service: ScanService, running: Callable[[str], Readable], clock: HybridClock,
                 settings_of: Callable[[bytes], ScanSettings | None],
                 plan_of: Callable[[ScanSettings, RowLayout], ShortPlan | None], *, general: Handler,
                 in_worker: Handler) -> None: ...
    def scan(self, call: Request) -> Answer | Awaitable[Answer]:
        """The handler of the Scan RPC."""
