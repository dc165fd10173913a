"""What the synchronous and the asyncio client share: their settings, and the administrative operations.

An operation is a coroutine here. One client runs it on its own event loop, and the other awaits it.
"""
import contextlib
import datetime
from collections.abc import Iterable, Mapping

from kudu_storage.client.cluster.access import connection_options
from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablets import TabletServer
from kudu_storage.client.locations import TabletServerInfo
from kudu_storage.client.partitioning import Partitioning
from kudu_storage.client.schema import for_a_cluster
from kudu_storage.client.settings import ClientSettings
from kudu_storage.client.util import from_hybridtime
from kudu_storage.errors import ClusterError, InvalidArgument, KuduNotFound, WrongType
from kudu_storage.schema.comparison import check_version_column
from kudu_storage.schema.row_values import Leniency
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import VERSION_COLUMN, version_column_in
from kudu_storage.table.evolution import alterations_to_open, for_a_new_table
lazy from kudu_storage.rpc.certificate_files import Tls


class BaseClient:
    """The base of both clients. `worker_class` reads this client's pickled scan tokens in other processes."""

    def __init__(self, worker_class: type[BaseClient], masters: str | Iterable[str], admin_timeout_s: float,
                 rpc_timeout_s: float, *, sasl_protocol_name: str | None = None, require_authentication: bool = False,
                 encryption_policy: int = 0, jwt: str | None = None,
                 trusted_certificates: Iterable[str | bytes] | None = None, strict_values: bool | None = None,
                 tls: Tls | None = None) -> None:
        self._addresses = parse_addresses(masters)
        self._admin_timeout_s, self._rpc_timeout_s = admin_timeout_s, rpc_timeout_s
        given = trusted_certificates or ()
        trusted_certificates = (given,) if isinstance(given, str | bytes) else tuple(given)
        self._options = connection_options(
            require_authentication=require_authentication, encryption_policy=encryption_policy, jwt=jwt,
            trusted_certificates=trusted_certificates, sasl_protocol_name=sasl_protocol_name, tls=tls)
        self.settings: ClientSettings[BaseClient] = ClientSettings(
            worker_class, tuple(self.master_addrs), admin_timeout_s * 1000, rpc_timeout_s * 1000, sasl_protocol_name,
            bool(require_authentication), encryption_policy, trusted_certificates, has_jwt=bool(jwt),
            strict_values=strict_values, tls=tls)

    @property
    def cluster(self) -> Cluster:
        """The core that does the work. For internal use."""
        raise NotImplementedError

    @property
    def master_addrs(self) -> list[str]:
        """The addresses of the masters, as `host:port`."""
        return [str(address) for address in self._addresses]

    @property
    def is_multimaster(self) -> bool:
        """Whether the client was given more than one master address."""
        return len(self._addresses) > 1

    def latest_observed_timestamp(self) -> datetime.datetime:
        """Return a UTC time, for Scanner.set_snapshot(), that is after everything this client wrote or read."""
        return from_hybridtime(self.cluster.latest_timestamp)

    def __repr__(self) -> str:
        return f"<Client of {', '.join(self.master_addrs)}>"

    def _new_cluster(self) -> Cluster:
        """Return a core for the running event loop."""
        return Cluster(self._addresses, self._options, rpc_timeout_s=self._rpc_timeout_s)

    async def _connect(self) -> None:
        await self.cluster.masters.leader(self._deadline())

    def _deadline(self) -> Deadline:
        return Deadline(self._admin_timeout_s)

    async def _tablet_servers(self) -> list[TabletServerInfo]:
        servers = await self.cluster.catalog.tablet_servers(self._deadline())
        return [TabletServerInfo(TabletServer(one.uuid, one.addresses[0], one.location)) for one in servers]

    async def _create_table(self, name: str, schema: Schema, partitioning: Partitioning, n_replicas: int | None,
                            owner: str | None, comment: str | None, version_column: str | None,
                            extra_configs: Mapping[str, str] | None) -> None:
        configs = dict(extra_configs or {})
        if version_column is not None and configs.setdefault(VERSION_COLUMN, version_column) != version_column:
            raise InvalidArgument("version_column and extra_configs name different version columns")
        for config, value in configs.items():
            if not isinstance(config, str) or not isinstance(value, str):
                raise InvalidArgument(f"a table's property and its value must be strings, not {config!r}: {value!r}")
        if version_column is not None:
            version_column_in(schema, version_column)
        schema = for_a_new_table(for_a_cluster(schema))
        partitions = partitioning.partitions(schema, Leniency.of_bounds(self.settings.strict_values))
        await self.cluster.catalog.create(name, schema, partitions, self._deadline(),
                                          num_replicas=n_replicas, owner=owner, comment=comment, extra_configs=configs)

    async def _open_or_create(self, name: str, schema: Schema, partitioning: Partitioning, n_replicas: int | None,
                              version_column: str | None) -> TableInfo:
        """Open a table whatever its columns are, or create it, although others may do so at the same time."""
        with contextlib.suppress(KuduNotFound):
            return await self.cluster.open_table(name, self._deadline())
        try:
            await self._create_table(name, schema, partitioning, n_replicas, None, None, version_column, None)
        except ClusterError:
            if not await self.cluster.catalog.has_table(name, self._deadline()):        # Otherwise another was faster.
                raise
        return await self.cluster.open_table(name, self._deadline())

    async def _evolve_table(self, name: str, schema: Schema, partitioning: Partitioning, n_replicas: int | None,
                            version_column: str | None, *, evolves: bool = True) -> TableInfo:
        if not isinstance(schema, Schema):
            raise WrongType(f"schema must be the table's schema, not {schema!r:.80}", advice="schema_of(...)")
        new = for_a_new_table(for_a_cluster(schema), evolves)
        table = await self._open_or_create(name, new, partitioning, n_replicas, version_column)
        check_version_column(table.version_column, version_column, None)
        return await self.cluster.catalog.alter_as_needed(
            table, lambda found: alterations_to_open(found, schema, evolves), self._deadline())

    async def _table_names(self, containing: str | None, *, soft_deleted: bool) -> list[str]:
        found = await self.cluster.catalog.tables(self._deadline(), containing=containing or "",
                                                  soft_deleted=soft_deleted)
        return [table.name for table in found]
