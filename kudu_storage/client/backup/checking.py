"""`table backups check`: whether a table's backups are recent and can be continued, and whether all tables are seen."""
import logging
import re
from dataclasses import dataclass
from enum import Enum, auto

from kudu_storage.client.admin.single_server import PRIVILEGES, lacks_service
from kudu_storage.client.backup import layout
from kudu_storage.client.backup.chains import Kind, StoredBackup, directories_in, open_backup
from kudu_storage.client.backup.continuing import backups_of_table, has_history, require_history
from kudu_storage.client.backup.past import Past, continuation
from kudu_storage.client.backup.snapshots import take_snapshots
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.protos import pb
from kudu_storage.common.times import duration_text
from kudu_storage.errors import ClusterError, NotFound
lazy from kudu_storage.client.backup.encryption import Keys
lazy from kudu_storage.client.client import Table
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.fs.object_stores.paths import Location

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Check:
    """The check of the backups under `root`. With `max_age_s`, a table's newest backup must not be older."""

    root: "(Location)"
    keys: "(Keys)"
    margin_s: float
    max_age_s: float | None
    timeout_s: float

    def newest_of(self, table: Table) -> StoredBackup:
        """Return the table's newest backup. Raises the error with which the next backup would refuse to continue it."""
        client, past = table.client, Past.read(backups_of_table(self.root, table), self.keys)
        newest = past.chain[-1]
        for path, kind in directories_in(self.root, table.id).items():
            if kind is Kind.EMPTY and int(path.name) > newest.metadata.to_ms:
                open_backup(path)       # which fails, as a restore would
        [snapshot] = client.run(take_snapshots(client.cluster, [table.info], self.timeout_s))
        chain, time = client.run(past.chain_before(snapshot)), layout.time_text(newest.metadata.to_ms)
        for tablet_id in client.run(continuation(snapshot, chain)).replaced:
            _log.warning("tablet %s of table %r was replaced by an empty one, so the backup of %s is the last that has "
                         "its rows", tablet_id, table.name, time)
        age_s = (snapshot.to_ms - newest.metadata.to_ms) / 1000
        if self.max_age_s is not None and age_s > self.max_age_s:
            raise NotFound(f"table {table.name!r} has no backup within {duration_text(self.max_age_s)}; the newest, of "
                           f"{time}, is {duration_text(age_s)} old", path=str(self.root), advice="`table backup`")
        return newest

    def is_expiring(self, table: Table, newest: StoredBackup) -> bool:
        """Return whether a backup will outlive the history within the margin. Raises CheckpointExpired if it has."""
        if has_history(table, newest, self.margin_s, self.timeout_s):
            return False
        require_history(table, newest, self.timeout_s)
        return True


class Hidden(Enum):
    """Whether the masters' policy keeps some of the tables that were asked for out of the user's list."""

    NO = auto()
    PERHAPS = auto()
    YES = auto()


async def hidden_tables(cluster: Cluster, patterns: str, timeout_s: float) -> Hidden:
    """Ask the leader master about the tables that match, or about all. Raises ClusterError.

    It does not say whether a hidden table matches a pattern, which would reveal its name. But a grant that covers a
    pattern as if it were a name, with its wildcards, covers all names that match it.
    """
    for pattern in (patterns or "*").split(","):
        name = re.sub(r"\\(.)|\?", lambda found: found[1] or "*", pattern)
        if "*" not in name:     # it is listed, or else the check has failed
            continue
        request = pb.CheckPrivilegeRequestPB(action="select", table_name=name, with_hidden_tables=True)
        try:
            response = await cluster.masters.call("CheckPrivilege", request, Deadline(timeout_s), service=PRIVILEGES)
        except ClusterError as error:
            if lacks_service(error):
                break
            raise
        is_known = response.HasField("has_hidden_tables")       # not to masters of release 0.4.0
        if is_known and not response.has_hidden_tables:
            break
        if not response.is_allowed:
            return Hidden.YES if is_known and not name.strip("*") else Hidden.PERHAPS
    return Hidden.NO
