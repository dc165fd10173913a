from asyncio import AbstractEventLoop
from collections.abc import Callable, Hashable
from typing import Any, final

from kudu_storage._native.rows.layout import RowLayout

@final
class ShortPlan:
    """How one tablet serves the scans with certain settings.

    Args:
        reader: A served_scan.ShortReader of their projection, which has `column_count` columns.
        range_of: Turns bounds and a limit into what the reader takes, or into None for a long range.
    """

    def __init__(self, layout: RowLayout, reader: Any,
                 range_of: Callable[[bytes | None, bytes | None, int | None], object], column_count: int, *,
                 is_columnar: bool, reads_resident: bool) -> None: ...

@final
class ShortScans:
    """Serves scans of the latest rows that select one key, or a short range of keys.

    Args:
        loop: The event loop whose clock has stamped the RPCs.
        running: Returns the running tablet with an id.
        timestamp: Reads the server's clock.
        bytes_at_once: Returns the size limit of a response, given the RPC and its batch size; 0 rejects the scan.
        settings_of: Validates the fields of a NewScanRequestPB that are not parsed natively. None rejects the scan.
        plan_of: Returns the plan for these settings and a tablet's layout, or None.
    """

    rows_returned_count: int

    def __init__(self, loop: AbstractEventLoop, running: Callable[[str], Any], timestamp: Callable[[], int],
                 bytes_at_once: Callable[[Any, int | None], int], settings_of: Callable[[bytes], Hashable | None],
                 plan_of: Callable[[Any, RowLayout], ShortPlan | None]) -> None: ...
    def serve(self, call: Any, confirmed: object = None) -> Any:
        """Return the ScanResponsePB and the sidecars for an RPC. Raises what the callbacks and reading raise.

        Returns None for any other request, and False if the rows of a short scan cannot be read at once. For a
        scan that needs a read barrier, it returns the tablet's leader gate. Pass that as `confirmed` after the barrier.
        """
