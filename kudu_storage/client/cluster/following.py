"""What a client does when a tablet has refused a request's mark (table/marks.py): it asks the master.

- If another table has the name now, as after a restored one was swapped in, the request fails, and was not applied.
- Otherwise the request is sent again without its mark, and the tablet matches its columns by name, as Kudu's do.
  That is refused if the table follows alterations, and one of those names now means another column.
- Either way, a table that follows alterations learns what the master has said.
- A renamed table keeps its first name, which a swap may give to another table at any time. So each of its requests
  asks the master.
Runs on the event loop.
"""
import contextlib

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.catalog import Catalog
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.retry_policy import MISMATCHED_SCHEMA
from kudu_storage.client.cluster.state import ClusterState
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, KuduNotAuthorized, KuduNotFound
from kudu_storage.table.marks import ALTERED


class TableReplaced(KuduNotFound):
    """Another table has the name now."""


def refuses_mark(error: pb.TabletServerErrorPB) -> bool:
    return bool(error.code == MISMATCHED_SCHEMA and error.status.message == ALTERED)


async def current_table(cluster: ClusterState, table: TableInfo, deadline: Deadline, *,
                        may_be_outdated: bool = False) -> TableInfo:
    """Return the table that has the name now, or else this one as it is now. Raises ClusterError.

    With `may_be_outdated`, it returns `table` unless the masters respond soon.
    """
    async def ask(deadline: Deadline) -> None:
        nonlocal table
        with contextlib.suppress(ClusterError):     # The master shows the old schema until all tablets have the new.
            await Catalog(cluster).until_altered(table.id, Deadline(deadline.left_s / 2))
        try:
            table = await cluster.open_table(binding.name, deadline)
        except (KuduNotFound, KuduNotAuthorized):
            table = await cluster.open_table(table.name, deadline, table_id=table.id)
        if follow := binding.follow and binding.follow():
            follow(table)

    assert table.binding is not None
    binding = table.binding
    await (cluster.leader_checks.ask_masters(ask, deadline) if may_be_outdated else ask(deadline))
    return table


async def require_not_replaced(cluster: ClusterState, table: TableInfo, deadline: Deadline, *,
                               may_be_outdated: bool = False) -> None:
    if (found := await current_table(cluster, table, deadline, may_be_outdated=may_be_outdated)).id != table.id:
        raise TableReplaced(f"table {found.name!r} was replaced by another one after it had been opened",
                            status=statuses.status_word(statuses.NOT_FOUND), code=statuses.NOT_FOUND,
                            intact="this request was not applied", advice="open the table again")
    if table.binding is not None and table.binding.follow is not None and (moved := moved_names(table, found)):
        raise statuses.cluster_error(statuses.INVALID_ARGUMENT, f"the name {min(moved)!r} now means another column",
                                     intact="this request was not applied")


def moved_names(before: TableInfo, after: TableInfo) -> set[str]:
    """Return the names that an alteration has taken from one column and given to another."""
    ids = {column.name: column.id for column in after.schema} if after.id == before.id else {}
    return {column.name for column in before.schema if ids.get(column.name, column.id) != column.id}
