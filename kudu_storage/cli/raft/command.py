"""The commands of `kudu-storage raft` that operate a running group. They only parse options and print."""
import dataclasses
import functools
import json
import os
import sys
from collections.abc import Callable
from typing import Any, Final
lazy from pathlib import Path

import click

from kudu_storage.cli.flags import FlagGroup
from kudu_storage.cli.keys import provider_options, take_provider, warn_if_default
from kudu_storage.cli.raft.recover import recover
from kudu_storage.cli.raft.trail import trail
from kudu_storage.cli.table import human_bytes, table_text
from kudu_storage.cli.tls_options import take_tls, with_tls
from kudu_storage.cli.units import FractionalSeconds
from kudu_storage.common.shell import shell_command
lazy import consensus
lazy from consensus.client.background import run_blocking
lazy from consensus.client.client import ReplicaClient
lazy from consensus.replica.backups import restore_with
lazy from kudu_storage.common.arguments import directory
lazy from kudu_storage.common.arguments import directory as checked
lazy from kudu_storage.fs.ownership import intended_owner

_MEMBERS_HELP: Final = """

    MEMBERS lists one or more members of the group, as in a=db-1:9001,b=db-2:9001.
    """
_json_option: Final = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


@click.group(cls=FlagGroup, commands=[recover, trail])
def raft() -> None:
    """Operate and inspect a replicated state machine (consensus.RaftReplica)."""


def _member_of(text: str) -> tuple[str, str]:
    name, _, address = (part.strip() for part in text.rpartition("="))
    if not name or not address:
        raise click.UsageError(f"a member must be given as NAME=HOST:PORT, not as {text!r}")
    return name, address


def _command(name: str, timeout_s: float) -> Callable[[Callable[..., None]], click.Command]:
    """Return a decorator for a function that takes a client of the group, and a timeout."""
    def decorate(function: Callable[..., None]) -> click.Command:
        @functools.wraps(function)
        def run(members: str, group: str, **arguments: Any) -> None:
            listed = [_member_of(text) for text in members.split(",") if text.strip()]
            if len(dict(listed)) < len(listed):
                raise click.UsageError("MEMBERS has the same name twice")
            with consensus.connect(dict(listed), group=group, tls=take_tls(arguments)) as client:
                function(client, **arguments)

        command = raft.command(name, help=f"{function.__doc__}".rstrip() + _MEMBERS_HELP)(run)
        command.params.insert(0, click.Argument(["members"]))
        command.params += [
            click.Option(["--group"], default="default", show_default=True, metavar="NAME", help="Name of the group."),
            click.Option(["--timeout"], type=FractionalSeconds(min=0, min_open=True), default=timeout_s,
                         show_default=True, metavar="SECONDS", help="Time to wait for the group.")]
        return with_tls(command)
    return decorate


@_command("status", 2)
@_json_option
def status(client: ReplicaClient, timeout: float, as_json: bool) -> None:
    """Print the status of each member. The exit code is 1 if there is no leader, or if a member has a problem.

    The leader replicates an empty operation, which each member must apply within the timeout.
    """
    found = client.status(timeout)
    if as_json:
        click.echo(json.dumps({**dataclasses.asdict(found), "is_healthy": found.is_healthy}, indent=2))
    else:
        headers = ("member", "address", "role", "term", "committed", "applied", "agreed", "snapshot", "version")
        rows = [[one.name, one.address, *("-" if value is None else str(value) for value in (
            one.role, one.term, one.commit_index, one.applied_index, one.agreed_index, one.snapshot_index,
            one.code_version))] for one in found.members]
        click.echo(table_text(headers, rows, "pretty").rstrip("\n"))
        for one in found.members:
            if one.problem:
                click.echo(f"Member {one.name} has a problem: {one.problem}")
            for path in one.set_aside:
                click.echo(f"Member {one.name} has set corrupt or torn files aside in {path}")
        click.echo("The group has no leader." if found.leader is None else f"The leader is {found.leader}.")
    sys.exit(0 if found.is_healthy else 1)


@_command("add", 10)
@click.argument("member", metavar="NAME=HOST:PORT")
@click.option("--learner", is_flag=True, help="Do not make the member a voter.")
def add(client: ReplicaClient, timeout: float, member: str, learner: bool) -> None:
    """Add a member, which runs with join=True. It becomes a voter once it has caught up."""
    name, address = _member_of(member)
    client.add(name, address, learner=learner, timeout=timeout)
    click.echo(f"Added {name} as a learner." + ("" if learner else " It becomes a voter once it has caught up."))


@_command("promote", 60)
@click.argument("name")
def promote(client: ReplicaClient, timeout: float, name: str) -> None:
    """Make a learner a voter once it has caught up, and wait for that. It may still happen after a timeout."""
    client.promote(name, timeout)
    click.echo(f"Member {name} is a voter.")


@_command("remove", 10)
@click.argument("name")
@click.option("--force", is_flag=True, help="Remove it even if the group then commits nothing until more voters work.")
def remove(client: ReplicaClient, timeout: float, name: str, force: bool) -> None:
    """Remove a member, unless the others could not commit. A leader first hands the leadership over."""
    client.remove(name, timeout, force=force)
    click.echo(f"Removed {name}. If it is still running, stop it.")


@_command("transfer", 10)
@click.argument("to", metavar="[NAME]", required=False)
def transfer(client: ReplicaClient, timeout: float, to: str | None) -> None:
    """Transfer the leadership to a voter, by default to any that has caught up."""
    leader = client.transfer(to, timeout)
    if to not in (None, leader):
        raise click.ClickException(f"{leader} has won the election in place of {to}")
    click.echo(f"The leader is {leader}.")


@_command("snapshot", 600)
@click.option("--member", metavar="NAME", help="Member that takes the snapshot. Default: the leader.")
def snapshot(client: ReplicaClient, timeout: float, member: str | None) -> None:
    """Have a member take a snapshot of its state machine, and run log GC."""
    click.echo(f"Took a snapshot up to operation {client.snapshot(member, timeout)}.")


@_command("check", 600)
@_json_option
def check(client: ReplicaClient, timeout: float, as_json: bool) -> None:
    """Compare the hashes of the members' states. The exit code is 1 unless all give one, and all are equal."""
    found = client.check(timeout)
    if as_json:
        click.echo(json.dumps({**dataclasses.asdict(found), "differing": found.differing,
                               "is_consistent": found.is_consistent}, indent=2))
    else:
        if found.hashes:
            click.echo(table_text(("member", "hash"), list(found.hashes.items()), "pretty").rstrip("\n"))
        for name, error in found.errors.items():
            click.echo(f"Member {name} was not compared: {error}")
        if found.differing:
            click.echo(f"After operation {found.index}, the state differs on {' and '.join(found.differing)}.")
        elif found.is_consistent:
            click.echo(f"After operation {found.index}, all members have the same hash.")
    sys.exit(0 if found.is_consistent else 1)


@_command("backup", 600)
@click.argument("out")
@click.option("--member", metavar="NAME", help="Member that takes and sends the snapshot. Default: the leader.")
@provider_options("", "backup's")
def backup(client: ReplicaClient, timeout: float, out: str, member: str | None, **keys: Any) -> None:
    """Copy the group's state into the new directory OUT, and verify it. With a key, the backup is encrypted."""
    if (provider := take_provider(keys)) is not None:
        warn_if_default(provider)
    found = run_blocking(client._back_up(directory(out, "OUT must be the path of a directory"), member, provider,
                                         timeout))
    click.echo(f"Backed up {human_bytes(found.size_bytes)} up to operation {found.last}, and verified the files: "
               f"{found.path}")


@raft.command()
@click.argument("backup", type=click.Path(exists=True, file_okay=False))
@click.argument("directory", metavar="DIR")
@click.option("--member", metavar="NAME", required=True, help="Name of the member that will use DIR.")
@provider_options("", "member's")
@provider_options("backup_", "backup's")
def restore(backup: str, directory: str, member: str, **keys: Any) -> None:
    """Create the directory of one member of a new group from a backup. Run it for each of the initial members.

    DIR must be new or empty. An encrypted backup is read with the member's key, unless it is given its own.
    """
    provider, backup_provider = take_provider(keys), take_provider(keys, "backup_")
    found = restore_with(checked(backup, "BACKUP must be the path of a directory"),
                         checked(directory, "DIR must be the path of a directory"), member, provider, backup_provider)
    click.echo(f"Restored member {member} up to operation {found.last}: {found.path}\n"
               "The group starts once all its members run, each with a directory that was restored from this backup.")
    instance = Path(found.path, "instance")
    if not os.geteuid() and (owner := next(filter(None, map(intended_owner, instance.parents)), 0)) \
            and owner != instance.stat().st_uid:
        click.echo("warning: the files belong to root; unless the member runs as root, run "
                   f"{shell_command('chown', '-R', owner, found.path)}", err=True)
