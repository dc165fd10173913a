"""The commands `kudu-storage up`, `quickstart` and `test mini_cluster`."""
import contextlib
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click

from kudu_servers.base.flags import IGNORED
from kudu_servers.local.cluster import LocalCluster
from kudu_servers.local.layout import count_of, kept_ports
from kudu_servers.local.supervisor import KEEP_TABLES
from kudu_storage.common.process.shadowing import check_consensus_is_ours
from kudu_storage.common.shell import command
from kudu_storage.fs.files.presence import exists
lazy from kudu_servers.local.control_shell import serve
lazy from kudu_servers.local.quickstart import steps

_MASTER_PORT: Final = 7051
_POLL_S: Final = 0.5
_SNIPPET: Final = """\
import kudu_storage.client as kudu
from kudu_storage import schema_of
client = kudu.connect("{masters}")
schema = schema_of({{"id": "int64 key", "name": "string"}})
client.create_table("people", schema, kudu.Partitioning().add_hash_partitions("id", 2))
people = client.table("people")
people.insert({{"id": 1, "name": "Ada"}})
print(people.scanner().read_all_tuples())
"""
_with_engine = click.option("--engine", type=click.Choice(["ours", "real"]), default="ours", show_default=True,
                            help="Servers to run: kudu-storage's (ours), or Apache Kudu's (real) from KUDU_BIN_DIR or "
                                 "the PATH.")


@click.command()
@click.argument("tservers", type=int, required=False)
@click.option("--dir", "folder", type=click.Path(file_okay=False, path_type=Path),
              help="Directory for the cluster's data. An existing cluster there is restarted. Default: a temporary "
                   "directory, which is removed on exit unless the cluster has a table.")
@click.option("--masters", type=int, metavar="NUMBER",
              help="Number of masters. Default: 1, or as many as the cluster in --dir has.")
@click.option("--rpc-base-port", "--rpc_base_port", type=int, metavar="PORT",
              help="RPC port of the first master; the other servers use the following ports. 0 picks free ports. "
                   f"Default: {_MASTER_PORT}, or the ports of the cluster in --dir.")
@click.option("--flag", multiple=True, metavar="NAME=VALUE", help="Flag to pass to all servers. May be repeated.")
@click.option("--master-flag", multiple=True, metavar="NAME=VALUE",
              help="Flag to pass to the masters. May be repeated.")
@click.option("--tserver-flag", multiple=True, metavar="NAME=VALUE",
              help="Flag to pass to the tablet servers. May be repeated.")
@_with_engine
def up(tservers: int | None, folder: Path | None, masters: int | None, rpc_base_port: int | None, flag: tuple[str, ...],
       master_flag: tuple[str, ...], tserver_flag: tuple[str, ...], engine: str) -> None:
    """Run a cluster of TSERVERS tablet servers (default: 3, or as many as --dir has) on 127.0.0.1, until Ctrl-C.

    Scripts wait for the last line: `ready masters=HOST:PORT[,...]`.
    """
    check_consensus_is_ours()
    kept = {} if folder is None else kept_ports(folder)
    if tservers is None:
        tservers = count_of("tserver", kept) or 3
    if masters is None:
        masters = count_of("master", kept) or 1
    if rpc_base_port is None:
        rpc_base_port = 0 if kept else _MASTER_PORT
    cluster = LocalCluster(tservers, masters=masters, folder=folder, base_port=rpc_base_port, engine=engine,
                           flags=("log_force_fsync_all=true", *flag), master_flags=master_flag,
                           tserver_flags=tserver_flag, web=True)
    with _until_signal(), contextlib.ExitStack() as afterwards, cluster:
        if folder is None:
            (cluster.folder / KEEP_TABLES).touch()
            afterwards.callback(_name_if_kept, cluster)
        for warning in _ignored_flags(cluster):
            click.echo(warning, err=True)
        click.echo(_greeting(cluster, is_kept=folder is not None))
        while any(server.pid for server in cluster.servers):
            time.sleep(_POLL_S)
            for crash in cluster.crashed():
                click.echo(crash, err=True)
        raise click.ClickException("all servers have exited")


def _name_if_kept(cluster: LocalCluster) -> None:
    if exists(cluster.folder):
        again = command("up", "--dir", cluster.folder, *([] if cluster.engine == "ours" else ["--engine=real"]))
        click.echo(f"The cluster has a table, so its directory is kept. {again} starts it again.")


@contextlib.contextmanager
def _until_signal() -> Iterator[None]:
    """SIGINT is set as well, since a script's background job starts with it ignored."""
    with contextlib.suppress(KeyboardInterrupt), contextlib.ExitStack() as handlers:
        for number in (signal.SIGINT, signal.SIGTERM):
            handlers.callback(signal.signal, number, signal.signal(number, signal.default_int_handler))
        yield


def _ignored_flags(cluster: LocalCluster) -> list[str]:
    """Return the warnings about ignored flags, which servers write only to their logs."""
    return [f"{server.name}: --{line.partition('--')[2]}" for server in (*cluster.masters[:1], *cluster.tservers[:1])
            for line in server.log(server.log_start).splitlines() if IGNORED in line]


def _greeting(cluster: LocalCluster, *, is_kept: bool) -> str:
    return "\n".join([
        *(f"{one.name:11} {one.address:16} pid {one.pid:<8} {one.url or ''}".rstrip() for one in cluster.servers),
        f"\nData and logs are in {click.format_filename(cluster.folder)}. Ctrl-C stops the servers"
        + ("." if is_kept else " and removes it, unless it has a table."),
        "To try the cluster, paste this into Python:\n", _SNIPPET.format(masters=cluster.master_addresses),
        f"ready masters={cluster.master_addresses}"])


@click.command()
@_with_engine
def quickstart(engine: str) -> None:
    """Start a cluster, write rows, kill the leader, and verify that no row was lost. Removes its files."""
    check_consensus_is_ours()
    last = time.monotonic()
    with contextlib.closing(steps(engine)) as done:
        for step in done:
            click.echo(f"{time.monotonic() - last:6.2f} s  {step}")
            last = time.monotonic()
    click.echo("\nFor a cluster that keeps running: kudu-storage up 3")


@click.group()
def test() -> None:
    """Run clusters for the test suites of other programs."""
    check_consensus_is_ours()


@test.command("mini_cluster")
@click.option("--serialization", type=click.Choice(["json", "pb"], case_sensitive=False), default="json",
              show_default=True,
              help="Format of requests and responses: one line of JSON each, or length-prefixed protobuf.")
@_with_engine
def mini_cluster(serialization: str, engine: str) -> None:
    """Run a cluster that is controlled by requests on standard input, like `kudu test mini_cluster`.

    \b
    {"createCluster": {"numTservers": 3}}
    {"startCluster": {}}
    {"getMasters": {}}
    """
    serve(sys.stdin.buffer, sys.stdout.buffer, is_json=serialization == "json", engine=engine)
