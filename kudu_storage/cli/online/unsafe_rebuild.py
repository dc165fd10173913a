"""The command `kudu-storage master unsafe_rebuild`."""
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple
lazy import asyncio
lazy from collections import Counter
lazy from uuid import uuid4

import click

from kudu_storage.cli.keys import new_server_key
from kudu_storage.cli.online.command import OnlineCommand, status_text
from kudu_storage.cli.online.connection import TABLET_SERVER_ADDRESS, Connection, with_connection
from kudu_storage.cli.output import ByteExactOutput
from kudu_storage.cli.roots import find_roots, with_root_flags
from kudu_storage.cli.table import table_text
from kudu_storage.cli.unsafe import announce, with_dry_run
lazy from kudu_servers.master import offline_catalog
lazy from kudu_servers.master.rules.rebuilding import Rebuilt, Reported, rebuild
lazy from kudu_storage.client.admin.health import members_of
lazy from kudu_storage.client.admin.remote_replicas import RemoteReplicas, lacks_metadata
lazy from kudu_storage.client.admin.single_server import is_unauthorized
lazy from kudu_storage.client.cluster import statuses
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.common.protos import pb
lazy from kudu_storage.errors import ClusterError, KuduNotAuthorized

_OK = "OK"


class _Gathered(NamedTuple):
    """Each listed server's status, all replicas, and the addresses of the servers that exist and were not heard."""

    outcomes: dict[str, str]
    replicas: "list[Reported]"
    absent: list[str]
    unreadable: dict[str, str]      # a server's address for each tablet of which a superblock cannot be read


@click.command("unsafe_rebuild", cls=OnlineCommand)
@click.argument("servers", metavar="TSERVER...", nargs=-1, required=True, type=TABLET_SERVER_ADDRESS)
@with_root_flags
@click.option("--default_num_replicas", type=click.IntRange(1, 2**31 - 1), metavar="NUMBER",
              help="Replication factor of all tables. Default: the number of voters that their tablets have.")
@click.option("--default_schema_version", type=click.IntRange(0, 2**32 - 1), default=0, metavar="NUMBER",
              help="Schema version of tables whose servers, older than Kudu 1.16, do not report one.")
@click.option("--tables", default="", metavar="NAMES",
              help="Comma-separated tables to rebuild in an existing catalog, instead of creating a new one.")
@click.option("--leave_out", default="", metavar="IDS",
              help="Comma-separated IDs of dropped tables and tablets, of which a server still has replicas.")
@click.option("--merge_tables", default="", metavar="NAMES",
              help="Comma-separated tables that got a new ID in an earlier rebuild, and have tablets with both IDs.")
@click.option("--allow_missing_tablets", is_flag=True,
              help="Rebuild tables although they lack tablets, or although absent servers may have further ones.")
@with_dry_run
@with_connection
def unsafe_rebuild(servers: tuple[Address, ...], connection: Connection, fs_wal_dir: str, fs_data_dirs: str,
                   fs_metadata_dir: str, default_num_replicas: int | None, default_schema_version: int, tables: str,
                   leave_out: str, merge_tables: str, allow_missing_tablets: bool, dry_run: bool) -> None:
    """Build the catalog of a single master from the replicas on the running tablet servers. List all of them.

    Use it only if every master's directories are lost for good. Tables lose their owners, comments and extra
    configuration, and the cluster its ID and keys. Restart the tablet servers and clients afterwards.
    """
    roots = find_roots(None, fs_wal_dir, fs_data_dirs, fs_metadata_dir, to_write=True)
    names, unwanted, merged = ({part.strip() for part in text.split(",") if part.strip()}
                               for text in (tables, leave_out, merge_tables))
    (offline_catalog.check_own_catalog if names else offline_catalog.check_no_catalog)(roots)
    outcomes, reported, absent, unreadable = connection.run(
        servers, lambda cluster: _gather(cluster, servers, connection.timeout_s))
    if _OK not in outcomes.values():
        raise statuses.cluster_error(statuses.SERVICE_UNAVAILABLE, "unable to gather any tablet server metadata: "
                                     + "; ".join(f"{server}: {outcome}" for server, outcome in outcomes.items()))
    rebuilt = rebuild(reported, lambda: uuid4().hex.encode(), names=names, num_replicas=default_num_replicas,
                      default_version=default_schema_version, absent_count=len(absent), unwanted=unwanted,
                      merged=merged, unreadable=unreadable)
    if unknown := (names | merged) - {name for name, _, _ in rebuilt.problems}:
        raise statuses.cluster_error(statuses.NOT_FOUND,
                                     f"no tablet server has a replica of table {', '.join(sorted(unknown))}")
    considered = {tablet_id for _, tablet_id, _ in rebuilt.problems} | unreadable.keys()
    if unknown := unwanted - considered - {one.status.table_id for one in reported
                                           if one.status.tablet_id in considered}:
        raise statuses.cluster_error(statuses.NOT_FOUND, "no tablet server has a table or a tablet with the ID "
                                     + ", ".join(sorted(unknown)) + (" among those of --tables" if names else ""))
    if dry_run:
        ByteExactOutput().write(_report(outcomes, rebuilt))
    _check(rebuilt, names, absent, allows_shortfalls=allow_missing_tablets)
    if announce(*_losses(absent, rebuilt, is_new=not names), dry_run=dry_run):
        if names:
            offline_catalog.update_catalog(roots, rebuilt)
        else:
            offline_catalog.create_catalog(roots, rebuilt, key=new_server_key())
        ByteExactOutput().write(_report(outcomes, rebuilt))


async def _gather(cluster: Cluster, servers: Sequence[Address], timeout_s: float) -> _Gathered:
    """Raises ClusterError if a server denies access."""
    outcomes = {str(server): _OK for server in servers}
    listed: list[tuple[str, pb.ListTabletsResponsePB.StatusAndSchemaPB, Collection[str]]] = []
    tablets_on: dict[str, set[str]] = {}        # by UUID, with tombstones and with replicas that have no schema
    peers: dict[str, str] = {}                  # the addresses in the leaders' configurations, by UUID
    unreadable: dict[str, str] = {}

    async def ask(server: Address) -> None:
        replicas = RemoteReplicas(cluster.servers, server, timeout_s)
        try:
            entries, uuid = await replicas.with_schemas(), await replicas.uuid()
            states = (await replicas.server.consensus(uuid)).tablets
            hosted = await replicas.server.replicas()
        except ClusterError as error:
            if is_unauthorized(error) or isinstance(error, KuduNotAuthorized):
                raise
            outcomes[str(server)] = status_text(error)
            return
        tablets_on[uuid] = {status.tablet_id for status in hosted}
        unreadable.update((status.tablet_id, str(server)) for status in hosted if lacks_metadata(status))
        voters = {state.tablet_id.decode(): members_of(state.cstate).voters for state in states}
        listed.extend((str(server), entry, voters.get(entry.tablet_status.tablet_id, ())) for entry in entries)
        peers.update((peer.permanent_uuid.decode(), str(Address(peer.last_known_addr.host, peer.last_known_addr.port)))
                     for state in states if state.cstate.leader_uuid == uuid
                     for peer in state.cstate.committed_config.peers)

    for error in await asyncio.gather(*map(ask, dict.fromkeys(servers)), return_exceptions=True):
        if error is not None:
            raise error
    reported = [Reported(server, entry, len(voters), sum(
        uuid in tablets_on and entry.tablet_status.tablet_id not in tablets_on[uuid] for uuid in voters))
        for server, entry, voters in listed]
    absent = {server for server, outcome in outcomes.items() if outcome != _OK} | \
        {address for uuid, address in peers.items() if uuid not in tablets_on}
    return _Gathered(outcomes, sorted(reported, key=lambda one: one.server), sorted(absent), unreadable)


def _check(rebuilt: Rebuilt, names: set[str], absent: Sequence[str], *, allows_shortfalls: bool) -> None:
    """Raise ClusterError if the catalog could give a table the wrong rows, or too few."""
    if dropped := names - {table.name.decode() for table in rebuilt.tables.values()}:
        raise statuses.cluster_error(statuses.NOT_FOUND, f"all tablets of table {', '.join(sorted(dropped))} were "
                                     "dropped or are left out")
    if rebuilt.guesses:
        raise statuses.cluster_error(
            statuses.ILLEGAL_STATE, "the replicas do not show which of them were dropped. "
            + " ".join(rebuilt.guesses.values()),
            advice="look at their rows with `remote_replica dump`, and name the dropped ones, as in "
                   f"--leave_out={','.join(rebuilt.guesses)}; or --merge_tables, if an earlier rebuild gave a table a "
                   "new ID")
    if rebuilt.shortfalls and not allows_shortfalls:
        raise statuses.cluster_error(
            statuses.INCOMPLETE, "the catalog would be incomplete. " + " ".join(rebuilt.shortfalls),
            advice=f"start and list all tablet servers{', also ' if absent else ''}{', '.join(absent)}; or "
                   "--allow_missing_tablets")


def _losses(absent: Sequence[str], rebuilt: Rebuilt, *, is_new: bool) -> Iterator[str]:
    counts = Counter(tablet.table_id for tablet in rebuilt.tablets.values())
    for table_id, table in sorted(rebuilt.tables.items(), key=lambda item: item[1].name):
        yield (f"Rebuilding table {table.name.decode()!r} with {counts[table_id]} tablet(s) and replication factor "
               f"{table.num_replicas}.")
    yield from rebuilt.shortfalls
    if left_out := {tablet_id.encode() for _, tablet_id, _ in rebuilt.problems} - rebuilt.tablets.keys():
        yield f"{len(left_out)} tablet(s) are left out and stay on their servers. The report says why."
    yield ("Tables and ranges that have no replica on these servers are left out. Dropped ones return if they still "
           "have a majority of their replicas.")
    if absent:
        yield f"The replicas on {', '.join(absent)} could not be listed."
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
