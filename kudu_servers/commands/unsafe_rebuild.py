"""The command `kudu-storage master unsafe_rebuild`, registered through an entry point."""
from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

import click

from kudu_storage.cli.online.command import OnlineCommand, status_text
from kudu_storage.cli.online.connection import TABLET_SERVER_ADDRESS, Connection, with_connection
from kudu_storage.cli.output import ByteExactOutput
from kudu_storage.cli.roots import find_roots, with_root_flags
from kudu_storage.cli.table import table_text
from kudu_storage.cli.unsafe import announce, with_dry_run

if TYPE_CHECKING:
    from kudu_servers.master.rules.rebuilding import Rebuilt, Reported
    from kudu_storage.client.cluster.addresses import Address
    from kudu_storage.client.cluster.cluster import Cluster

_OK = "OK"


@click.command("unsafe_rebuild", cls=OnlineCommand)
@click.argument("servers", metavar="TSERVER...", nargs=-1, required=True, type=TABLET_SERVER_ADDRESS)
@with_root_flags
@click.option("--default_num_replicas", type=click.IntRange(1, 2**31 - 1), metavar="NUMBER",
              help="Replication factor of all tables. Default: the number of voters that their tablets have.")
@click.option("--default_schema_version", type=click.IntRange(0, 2**32 - 1), default=0, metavar="NUMBER",
              help="Schema version of tables whose servers, older than Kudu 1.16, do not report one.")
@click.option("--tables", default="", metavar="NAMES",
              help="Comma-separated tables to rebuild in an existing catalog, instead of creating a new one.")
@with_dry_run
@with_connection
def unsafe_rebuild(servers: tuple[Address, ...], connection: Connection, fs_wal_dir: str, fs_data_dirs: str,
                   fs_metadata_dir: str, default_num_replicas: int | None, default_schema_version: int, tables: str,
                   dry_run: bool) -> None:
    """Build the catalog of a single master from the replicas on the running tablet servers. List all of them.

    Use it only if every master's directories are lost for good. Tables lose their owners, comments and extra
    configuration, and the cluster its ID and keys. Restart the tablet servers and clients afterwards.
    """
    from uuid import uuid4

    from kudu_servers.master import offline_catalog
    from kudu_servers.master.rules.rebuilding import rebuild
    from kudu_storage.client.cluster import statuses

    roots = find_roots(None, fs_wal_dir, fs_data_dirs, fs_metadata_dir)
    names = {name.strip() for name in tables.split(",") if name.strip()}
    (offline_catalog.check_own_catalog if names else offline_catalog.check_no_catalog)(roots)
    outcomes, reported = connection.run(servers, lambda cluster: _gather(cluster, servers, connection.timeout_s))
    if _OK not in outcomes.values():
        raise statuses.cluster_error(statuses.SERVICE_UNAVAILABLE, "unable to gather any tablet server metadata: "
                                     + "; ".join(f"{server}: {outcome}" for server, outcome in outcomes.items()))
    rebuilt = rebuild(reported, lambda: uuid4().hex.encode(), names=names, num_replicas=default_num_replicas,
                      default_version=default_schema_version)
    if unknown := names - {name for name, _, _ in rebuilt.problems}:
        raise statuses.cluster_error(statuses.NOT_FOUND,
                                     f"no tablet server has a replica of table {', '.join(sorted(unknown))}")
    if dry_run:
        ByteExactOutput().write(_report(outcomes, rebuilt))
    if announce(*_losses(outcomes, rebuilt, is_new=not names), dry_run=dry_run):
        (offline_catalog.update_catalog if names else offline_catalog.create_catalog)(roots, rebuilt)
        ByteExactOutput().write(_report(outcomes, rebuilt))


async def _gather(cluster: Cluster, servers: Sequence[Address],
                  timeout_s: float) -> tuple[dict[str, str], list[Reported]]:
    """Return each server's status and all replicas. Raises ClusterError if a server denies access."""
    import asyncio

    from kudu_servers.master.rules.rebuilding import Reported
    from kudu_storage.admin.health import members_of
    from kudu_storage.admin.remote_replicas import RemoteReplicas
    from kudu_storage.admin.single_server import is_unauthorized
    from kudu_storage.errors import ClusterError, KuduNotAuthorized

    outcomes = {str(server): _OK for server in servers}
    reported: list[Reported] = []

    async def ask(server: Address) -> None:
        replicas = RemoteReplicas(cluster.servers, server, timeout_s)
        try:
            entries = await replicas.with_schemas()
            states = (await replicas.server.consensus(await replicas.uuid())).tablets
        except ClusterError as error:
            if is_unauthorized(error) or isinstance(error, KuduNotAuthorized):
                raise
            outcomes[str(server)] = status_text(error)
            return
        voters = {state.tablet_id.decode(): len(members_of(state.cstate).voters) for state in states}
        reported.extend(Reported(str(server), entry, voters.get(entry.tablet_status.tablet_id, 0)) for entry in entries)

    for error in await asyncio.gather(*map(ask, dict.fromkeys(servers)), return_exceptions=True):
        if error is not None:
            raise error
    return outcomes, sorted(reported, key=lambda one: one.server)


def _losses(outcomes: Mapping[str, str], rebuilt: Rebuilt, *, is_new: bool) -> Iterator[str]:
    from collections import Counter

    counts = Counter(tablet.table_id for tablet in rebuilt.tablets.values())
    for table_id, table in sorted(rebuilt.tables.items(), key=lambda item: item[1].name):
        yield (f"Rebuilding table {table.name.decode()!r} with {counts[table_id]} tablet(s) and replication factor "
               f"{table.num_replicas}.")
    yield "Tablets that have no replica on these servers are left out, and dropped tables that still have one return."
    if silent := [server for server, outcome in outcomes.items() if outcome != _OK]:
        yield f"The replicas on {', '.join(silent)} could not be listed."
    if is_new:
        yield ("Tables lose their owners, comments and extra configuration, and the cluster gets a new ID and new "
               "keys. Restart the tablet servers and the clients.")


def _report(outcomes: Mapping[str, str], rebuilt: Rebuilt) -> str:
    """Format the report as Kudu's tool does."""
    replicas = [(*key, f"Corruption: {problem}" if problem else _OK)
                for key, problem in sorted(rebuilt.problems.items())]
    return ("Rebuild Report\nTablet Servers\n"
            + table_text(("address", "status"), list(outcomes.items()), "pretty")
            + f"Rebuilt from {len(outcomes)} tablet servers, of which "
              f"{sum(outcome != _OK for outcome in outcomes.values())} had errors\n\nReplicas\n"
            + table_text(("table", "tablet", "tablet server", "status"), replicas, "pretty")
            + f"Rebuilt from {len(replicas)} replicas, of which {sum(map(bool, rebuilt.problems.values()))} had "
              "errors\n")
