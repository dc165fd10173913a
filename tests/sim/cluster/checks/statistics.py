"""What the masters know of the tables' sizes comes to be true."""
import functools

import kudu_storage.client as kudu
from kudu_storage.client.cluster.deadlines import Deadline
from sim.cluster.admin import healing_time_s
from sim.cluster.registry import check
from sim.cluster.run import Run


@check(order=25)
def live_row_counts_are_right(run: Run) -> None:
    with run.connect() as client:
        for table in run.model.live_tables():
            run.eventually("a table's live row count differs from a scan",
                           functools.partial(_difference, client.open_table(table.name, table.id)), healing_time_s(run))


def _difference(handle: kudu.Table) -> str | None:
    async def live_row_count() -> int | None:
        notified = await handle.client.cluster.catalog.statistics(handle.id, Deadline(30))
        return notified.live_row_count if notified.HasField("live_row_count") else None

    reported, counted = handle.client.run(live_row_count()), handle.count()
    return None if reported == counted else f"{handle.name} has {counted} rows, and the master says {reported}"
