"""`kudu-storage remote_replica ...`: commands for the replicas of one running server. They need no master."""
import sys
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

import click

from kudu_storage.cli.online.command import OnlineGroup
from kudu_storage.cli.online.connection import TABLET_SERVER_ADDRESS, Connection, with_connection, with_tablet_server
from kudu_storage.cli.output import ByteExactOutput
from kudu_storage.cli.unsafe import announce, with_dry_run
lazy from kudu_storage._native.rows import kudu_text_pieces
lazy from kudu_storage.cli.progress import StatusLine
lazy from kudu_storage.cli.table import human_bytes
lazy from kudu_storage.client.admin.remote_replicas import TOMBSTONED, Prepared, RemoteReplicas, data_state_of, state_of
lazy from kudu_storage.client.cluster import statuses
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.common.protos import enum_name, pb
lazy from kudu_storage.schema.cell_text import schema_text
lazy from kudu_storage.schema.partition import Partition, PartitionSchema
lazy from kudu_storage.schema.schema import Schema

_PIECE_BYTES: Final = 1 << 18
_with_tablet = click.argument("tablet_id", metavar="TABLET")


@click.group("remote_replica", cls=OnlineGroup)
def remote_replica() -> None:
    """Inspect, copy, delete and repair the tablet replicas of a running server.

    TSERVER is one server's `host:port`, and TABLET a tablet ID.
    """


def _ask[Result](connection: Connection, server: Address, ask: Callable[[RemoteReplicas], Awaitable[Result]]) -> Result:
    async def work(cluster: Cluster) -> Result:
        return await ask(RemoteReplicas(cluster.servers, server, connection.timeout_s))

    return connection.run((server,), work)


def _change(connection: Connection, server: Address, prepare: Callable[[RemoteReplicas], Awaitable[Prepared]],
            dry_run: bool) -> None:
    async def work(replicas: RemoteReplicas) -> None:
        prepared = await prepare(replicas)
        if announce(*prepared.sentences, dry_run=dry_run):
            await prepared.run()

    _ask(connection, server, work)


# -- reading -----------------------------------------------------------------------------------------------------------
@remote_replica.command("list")
@with_tablet_server
@click.option("--include_schema/--noinclude_schema", default=True, help="Print each replica's schema.")
@click.option("--table_name", default="", metavar="NAME", help="List only the replicas of this table.")
@click.option("--tablets", default="", metavar="IDS", help="Comma-separated IDs of the tablets to list.")
@with_connection
def list_replicas(server: Address, connection: Connection, include_schema: bool, table_name: str, tablets: str) -> None:
    """List the replicas on a TSERVER, with their states."""
    wanted, out = set(tablets.split(",")), ByteExactOutput()
    for entry in _ask(connection, server, lambda replicas: replicas.with_schemas()):
        status = entry.tablet_status
        if table_name in ("", status.table_name) and (not tablets or status.tablet_id in wanted):
            out.write("".join(f"{line}\n" for line in _replica_lines(entry, include_schema)))


def _replica_lines(entry: pb.ListTabletsResponsePB.StatusAndSchemaPB, with_schema: bool) -> Iterator[str]:
    status, schema = entry.tablet_status, Schema.from_pb(entry.schema)
    partitions = PartitionSchema.from_pb(entry.partition_schema, schema)
    yield f"Tablet id: {status.tablet_id}"
    yield f"State: {state_of(status)}"
    yield f"Last status: {status.last_status}"
    if entry.HasField("role"):
        yield f"Role: {enum_name('kudu.consensus.RaftPeerPB.Role', entry.role)}"
    yield f"Table name: {status.table_name}"
    yield f"Partition: {partitions.describe(Partition.from_pb(status.partition))}"
    if status.HasField("estimated_on_disk_size"):
        yield f"Estimated on disk size: {human_bytes(status.estimated_on_disk_size)}"
    yield f"Data state: {data_state_of(status)}"
    yield f"Data dirs: {b', '.join(status.data_dirs).decode('utf-8', 'surrogateescape') or '<not available>'}"
    if with_schema:
        yield f"Schema: {schema_text(schema)}"


@remote_replica.command()
@with_tablet_server
@with_connection
def check(server: Address, connection: Connection) -> None:
    """Check that all replicas on a TSERVER are running. Tombstones do not count."""
    stopped = [status for status in _ask(connection, server, lambda replicas: replicas.server.replicas())
               if state_of(status) != "RUNNING" and data_state_of(status) != TOMBSTONED]
    for status in stopped:
        click.echo(f"Tablet id: {status.tablet_id} is {state_of(status)}", err=True)
    if stopped:
        raise statuses.cluster_error(statuses.ILLEGAL_STATE, "Not all tablet replicas are running")
    click.echo("All tablet replicas are running")


@remote_replica.command()
@with_tablet_server
@_with_tablet
@with_connection
def dump(server: Address, tablet_id: str, connection: Connection) -> None:
    """Print the rows of the replica of a TABLET on a TSERVER, even if the tablet has lost its majority."""
    async def print_rows(replicas: RemoteReplicas) -> None:
        async for block in replicas.rows(tablet_id):
            sys.stdout.buffer.writelines(kudu_text_pieces(block, _PIECE_BYTES))

    _ask(connection, server, print_rows)


# -- changing ----------------------------------------------------------------------------------------------------------
@remote_replica.command()
@_with_tablet
@click.argument("source", metavar="SOURCE", type=TABLET_SERVER_ADDRESS)
@click.argument("destination", metavar="DESTINATION", type=TABLET_SERVER_ADDRESS)
@click.option("--force_copy", is_flag=True, help="Replace the destination's replica or tombstone, even a newer one.")
@with_dry_run
@with_connection
def copy(tablet_id: str, source: Address, destination: Address, connection: Connection, force_copy: bool,
         dry_run: bool) -> None:
    """Copy the replica of a TABLET from the server SOURCE to the server DESTINATION, and wait until it runs.

    The copy continues if this command is interrupted. It does not change the tablet's Raft configuration.
    """
    line = StatusLine()

    def show(text: str) -> None:
        if line.is_due():
            line.show(f"{tablet_id}: {text}")

    try:
        _change(connection, destination,
                lambda replicas: replicas.prepare_copy(tablet_id, source, force=force_copy, progress=show), dry_run)
    finally:
        line.close()


@remote_replica.command()
@with_tablet_server
@_with_tablet
@click.argument("reason")
@with_dry_run
@with_connection
def delete(server: Address, tablet_id: str, reason: str, connection: Connection, dry_run: bool) -> None:
    """Delete the data of the replica of a TABLET on a TSERVER, leaving a tombstone. The server logs the REASON.

    Rows that no other replica has are lost. If the replica is in the Raft configuration, the leader copies it again.
    """
    _change(connection, server, lambda replicas: replicas.prepare_delete(tablet_id, reason), dry_run)


@remote_replica.command("unsafe_change_config")
@with_tablet_server
@_with_tablet
@click.argument("peers", metavar="UUID...", nargs=-1, required=True)
@with_dry_run
@with_connection
def unsafe_change_config(server: Address, tablet_id: str, peers: tuple[str, ...], connection: Connection,
                         dry_run: bool) -> None:
    """Force the replica of a TABLET on a TSERVER to adopt a Raft configuration with only these members.

    Use it when a majority of the replicas is lost for good. Writes that only the other replicas received are lost,
    even if they were acknowledged. `cluster doctor` names the survivor with the longest log.
    """
    _change(connection, server, lambda replicas: replicas.prepare_unsafe_change(tablet_id, peers), dry_run)
