"""A cluster's tables as the targets of SQL statements."""
import functools
from typing import Any, Final

from kudu_storage.client.dry_run import destination_of
from kudu_storage.client.scan_source import ClusterCatalog
from kudu_storage.client.sql_ddl import run_ddl
from kudu_storage.query.ddl import DdlResult, Listing, Statement
from kudu_storage.query.source import Target

_TIMEOUT_S: Final = 30.0        # that of a write


class WritableClusterCatalog(ClusterCatalog):
    """Implements query.source.WritableCatalog."""

    def open_for_writing(self, name: str) -> Target:
        client, table = self._client, self._client.table(name)
        return Target(table, _TIMEOUT_S, table._scan_source(), functools.partial(table.apply_arrow, on_error="collect"),
                      lambda op: client.run(destination_of(client.cluster, table.info, op, _TIMEOUT_S)))

    def run_ddl(self, statement: Statement, time_zone: str, query_schema: Any = None) -> DdlResult | Listing:
        return run_ddl(self._client, statement, time_zone, query_schema)
