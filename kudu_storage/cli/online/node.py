"""The `kudu-storage node` commands. Each finds the node's address and certificates in its directory."""
from collections.abc import Awaitable, Callable, Sequence
from typing import Any
lazy import asyncio
lazy import contextlib
lazy import logging
lazy import signal
lazy import time

import click

from kudu_storage.cli.flags import FlagGroup
from kudu_storage.cli.hybrid_time import ZONE_ADVICE
from kudu_storage.cli.online.table_backup import BackupTime, Time, with_backup_keys
from kudu_storage.cli.tls_options import take_tls, with_tls
from kudu_storage.cli.units import Bytes, FractionalSeconds
lazy from kudu_servers.node import recovery
lazy from kudu_servers.node.adoption import check_not_a_tablet
lazy from kudu_servers.node.directory import read_arguments
lazy from kudu_servers.node.group import Group
lazy from kudu_servers.node.home import Home
lazy from kudu_servers.node.node import Node
lazy from kudu_servers.node.settings import Settings
lazy from kudu_storage.client.backup.all_tables import back_up_all, restore_all
lazy from kudu_storage.client.backup.encryption import Keys
lazy from kudu_storage.errors import NotFound

_directory = click.argument("directory", metavar="DIR", type=click.Path(file_okay=False, resolve_path=True))


def _timeout(default_s: float, text: str = "Time to wait.") -> Callable[[Callable[..., None]], Callable[..., None]]:
    return click.option("--timeout", type=FractionalSeconds(min=0), default=default_s, show_default=True,
                        metavar="SECONDS", help=text)


@click.group(cls=FlagGroup)
def node() -> None:
    """Operate a group of nodes (kudu_servers.Node) from the machine of one of them."""


@node.command()
@_directory
@click.option("--me", metavar="NAME", help="This node's name in --peers.")
@click.option("--peers", metavar="NAME=HOST:PORT,...", help="The nodes of the group, including this one.")
@click.option("--listen", metavar="HOST[:PORT]", help="Where to listen, if that is not the node's address.")
@click.option("--insecure", is_flag=True, default=None,
              help="Without TLS, listen beyond the loopback, and admit other users than this one and root.")
@click.option("--memory_limit", type=Bytes(), metavar="SIZE", help="Memory for unflushed rows, caches and scans.")
@click.option("--web_port", type=int, metavar="PORT", help="Serve pages and metrics on this port and the next.")
@click.option("--flags", metavar="NAME=VALUE", multiple=True,
              help="A further flag of the two servers. It can be repeated.")
@with_tls
def run(directory: str, **options: Any) -> None:
    """Serve a node from this process, until SIGTERM or Ctrl-C.

    The programs that open DIR become its clients, and one of them serves it again when this command ends. An option
    that is not given follows the arguments of the program that has last opened DIR. A new DIR needs --me.
    """
    options["tls"] = take_tls(options)
    options["peers"] = _by_name("--peers", "a=db-1:7050", options["peers"].split(",")) if options["peers"] else None
    options["flags"] = _by_name("--flags", "max_cell_size_bytes=1048576", options["flags"]) or None
    given = {name: value for name, value in options.items() if value is not None}
    arguments = read_arguments(directory)
    if arguments is None and "me" not in given:        # A group of one would hide that the disk is empty.
        raise click.UsageError(f"no program has opened {directory} as a node yet; give --me and --peers")
    settings = Settings.from_json(arguments or {}, **given)
    logging.basicConfig(level=logging.INFO, format="%(levelname).1s%(asctime)s %(module)s] %(message)s")
    stopping = {signal.SIGTERM, signal.SIGINT}
    signal.pthread_sigmask(signal.SIG_BLOCK, stopping)      # The servers' threads inherit this.
    home = Home(directory, settings, check_not_a_tablet, given)
    try:
        signal.sigwait(stopping)
    finally:
        home.close()


def _by_name(option: str, example: str, items: Sequence[str]) -> dict[str, str]:
    for item in items:
        if "=" not in item:
            raise click.UsageError(f"{option} needs a name and a value, as in {example}, not {item!r}")
    return dict(item.strip().split("=", 1) for item in items)


@node.command()
@_directory
def status(directory: str) -> None:
    """Print what is wrong with a node's group, and how many more failures it survives.

    The exit code is 0 if nothing is wrong, and 1 otherwise.
    """
    found = _with_group(directory, lambda group: group.status())
    click.echo(found)
    if found.problems:
        raise SystemExit(1)


@node.command()
@_directory
@_timeout(600)
def ready(directory: str, timeout: float) -> None:
    """Wait until a node has caught up. `node status` then says whether another one may be stopped."""
    ends_at = time.monotonic() + timeout
    while read_arguments(directory) is None and time.monotonic() < ends_at:     # Its program may be starting.
        time.sleep(0.1)
    _with_group(directory, lambda group: group.until_ready(round(max(ends_at - time.monotonic(), 0), 1)))


@node.command()
@_directory
@_timeout(600)
def add(directory: str, timeout: float) -> None:
    """Add the running node in DIR to the group of its peers, and wait until it has caught up."""
    async def add_self(group: Group) -> str:
        survey = await group.survey()
        await group.add(name := survey.name(survey.address), survey.address, timeout)
        survey = await group.survey(2.0, *_stored_settings(directory).peers.values())
        if survey.foreign and len(survey.members) == 1:
            raise click.ClickException(f"this node has founded a group of its own.\n{survey.status()}")
        return name

    click.echo(f"Node {_with_group(directory, add_self)} is a member, and has caught up.")


@node.command()
@_directory
@click.argument("name")
@_timeout(600)
def remove(directory: str, name: str, timeout: float) -> None:
    """Remove the node NAME from the group of the node in DIR."""
    _with_group(directory, lambda group: group.remove(name, timeout))
    click.echo(f"Node {name} is removed. Stop it, and delete its directory.")


@node.command()
@_directory
@click.option("--dry_run", is_flag=True, help="Print what may be lost, and change nothing.")
@_timeout(5, "Time to wait for nodes that are only starting.")
def recover(directory: str, dry_run: bool, timeout: float) -> None:
    """Let the remaining nodes go on after a majority is lost for good. Writes that only the lost ones had are lost.

    DIR is the directory of a remaining node, which may be running or stopped. The other remaining nodes must run.
    """
    async def work(group: Group) -> None:
        survey = await recovery.survey_of_loss(group, timeout)
        if (objection := recovery.objection(survey)) is not None:
            raise click.ClickException(f"{objection}.\n{survey.status()}")
        click.echo("\n".join(recovery.consequences(survey)))
        if not dry_run:
            await recovery.recover(group, survey)
        click.echo("Nothing was changed." if dry_run else "The group is recovered.")

    with contextlib.closing(Home(directory, _stored_settings(directory), check_not_a_tablet)):
        _with_group(directory, work)


@node.command()
@_directory
@click.argument("backups", metavar="BACKUPS")
@click.option("--full", is_flag=True, help="Write all rows, even if there is an earlier backup.")
@click.option("--allow_plaintext", is_flag=True, help="Back up without a key although the last backup is encrypted.")
@with_backup_keys
def backup(directory: str, backups: str, full: bool, allow_plaintext: bool, keys: Keys) -> None:
    """Back up all tables of a running or stopped node at one snapshot, to the directory or URL BACKUPS."""
    with _opened(directory) as opened:
        for name, one in back_up_all(opened.client, backups, keys, full=full, allow_plaintext=allow_plaintext).items():
            click.echo(f"Backed up {name} as of {one.time.isoformat()}, to {one.path}")


@node.command()
@_directory
@click.argument("backups", metavar="BACKUPS")
@click.option("--at", type=BackupTime(), metavar="TIME",
              help="Restore the last backup at or before this time, which needs a zone. Default: the newest.")
@click.option("--table", "tables", metavar="NAME", multiple=True, help="Restore only this table. It can be repeated.")
@click.option("--replace", is_flag=True, help="Swap them in for existing tables, which stay soft-deleted for a week.")
@with_backup_keys
def restore(directory: str, backups: str, at: Time | None, tables: tuple[str, ...], replace: bool, keys: Keys) -> None:
    """Restore the tables of a `node backup`. Running programs follow them. A new DIR becomes a node by itself."""
    if at is not None and at.local_ms != at.ms:
        raise click.UsageError(f"--at needs a zone; {ZONE_ADVICE}")
    with _opened(directory, may_be_new=True) as opened:
        names = restore_all(opened.client, backups, keys, at_ms=at and at.ms, tables=tables or None, replace=replace)
    click.echo(f"Restored {', '.join(names)}.")


def _opened(directory: str, *, may_be_new: bool = False) -> Node:
    if not may_be_new:
        _stored_settings(directory)
    return Node.open(directory)


def _stored_settings(directory: str) -> Settings:
    if (arguments := read_arguments(directory)) is None:
        raise NotFound("no program has opened this directory as a node", path=directory,
                       advice="the path that Node.open() is given")
    return Settings.from_json(arguments)


def _with_group[T](directory: str, work: Callable[[Group], Awaitable[T]]) -> T:
    async def connected() -> T:
        async with Group(directory, _stored_settings(directory)) as group:
            return await work(group)

    return asyncio.run(connected())
