"""The command `kudu-storage raft recover`, and the reasons for which it refuses to give up the other members."""
from collections.abc import Iterator
from typing import Any
lazy from pathlib import Path

import click

from kudu_storage.cli.flags import FlagCommand
from kudu_storage.cli.keys import provider_options, take_provider
from kudu_storage.cli.tls_options import take_tls, with_tls
from kudu_storage.cli.units import FractionalSeconds
lazy import consensus
lazy from consensus.client.background import run_blocking
lazy from consensus.client.reports import Views, error_text
lazy from consensus.raft.quorum import majority_size
lazy from consensus.replica.survivor import Survivor
lazy from kudu_storage.common.arguments import directory as checked
lazy from kudu_storage.common.hybrid_time import time_text
lazy from kudu_storage.errors import AuthenticationRefused, NotFound
lazy from kudu_storage.fs.ownership import check_owner_of
lazy from kudu_storage.rpc.certificate_files import Tls


@click.command("recover", cls=FlagCommand)
@click.argument("directory", metavar="DIR", type=click.Path(exists=True, file_okay=False))
@click.option("--dry_run", is_flag=True, help="Print what may be lost, and change nothing.")
@click.option("--force", is_flag=True,
              help="Do not ask the other members. Accept one that is diverged or repaired, or whose snapshot "
                   "has a corrupt file that DiskStateMachine.save() wrote.")
@click.option("--group", metavar="NAME", help="Name of the group. Default: the only one in DIR.")
@click.option("--timeout", type=FractionalSeconds(min=0, min_open=True), default=5, show_default=True,
              metavar="SECONDS", help="Time to wait for the other members.")
@provider_options("", "member's")
def recover(directory: str, dry_run: bool, force: bool, group: str | None, timeout: float, **options: Any) -> None:
    """Make a stopped member the only voter of a group that has lost its majority. Operations that it lacks are lost.

    DIR is the directory of a voter or a learner. The command refuses if the members that respond have a leader, a
    majority or a newer log.
    """
    tls = take_tls(options)
    survivor = Survivor(checked(directory, "DIR must be the path of a directory"), group, take_provider(options))
    click.echo("\n".join(_description(survivor)))
    if not force and (objection := next(_objections(survivor, _ask_others(survivor, tls, timeout)), None)):
        raise click.ClickException(f"{objection}, or pass --force")
    if dry_run:
        click.echo("Nothing was changed.")
        return
    check_owner_of(Path(directory, "instance"))
    click.echo(f"Member {survivor.name} is now the only voter, in term {survivor.recover()}.\n"
               "Stop the other members and move their files away. Then start this one, and add them again.")


with_tls(recover)


def _description(survivor: Survivor) -> Iterator[str]:
    written = f", which was written at {time_text(survivor.last_timestamp)}" if survivor.last_timestamp else ""
    yield (f"Member {survivor.name} is a {'voter' if survivor.name in survivor.config.voters else 'learner'}, and has "
           f"the operations up to {survivor.last}{written}.")
    if survivor.lacks_acknowledged:
        yield "It has lost operations that it had acknowledged. A repair keeps its earlier files in set-aside/."
    if (error := survivor.snapshot_error) is not None:
        yield (f"{error.path}: {error.detail}. The member can start only with an intact state on disk. Run `raft "
               "snapshot` before you add other members.")
    if others := [name for name in survivor.addresses if name != survivor.name]:
        yield f"The recovery removes {', '.join(others)} from the group."
    yield "Any later operation is lost, even if it was acknowledged."
    yield "All operations in this member's log are applied, even those that were never acknowledged."


def _ask_others(survivor: Survivor, tls: Tls | None, timeout: float) -> Views:
    others = {name: address for name, address in survivor.addresses.items() if address and name != survivor.name}
    if not others:
        return {}
    with consensus.connect(others, group=survivor.tablet_id, tls=tls) as client:
        try:
            return run_blocking(client._views(timeout))[1]
        except (AuthenticationRefused, NotFound) as error:
            return dict.fromkeys(others, error)


def _objections(survivor: Survivor, views: Views) -> Iterator[str]:
    running = {view["name"]: view for view in views.values() if isinstance(view, dict) and not view["is_new"]
               and not survivor.origin.conflicts_with(view["group_id"])}
    for view in running.values():
        if view["leader"] is not None:
            yield f"the group has the leader {view['leader']}; use `raft remove` and `raft add`"
    intact = running.keys() | ({survivor.name} if survivor.origin.admitted else set())
    voters = [name for name in survivor.config.voters if name in intact]
    can_lead = not survivor.lacks_acknowledged or not all(view.get("lacks_acknowledged") for view in running.values())
    if running and can_lead and len(voters) >= majority_size(len(survivor.config.voters)):
        yield f"the voters {', '.join(voters)} are a majority, and have their files; start this member"
    for name, view in running.items():
        if tuple(view["last"]) > survivor.last or view["commit_index"] > survivor.last.index:
            yield f"member {name} has a newer log; recover that member"
    for name, error in views.items():
        if isinstance(error, AuthenticationRefused | NotFound):
            advice = "stop it" if isinstance(error, NotFound) else "check the --tls_* options"
            yield f"member {name} may be running, but does not report its status: {error_text(error)}; {advice}"
    if survivor.was_shortened:
        yield ("this member has lost a part of its log, and would not start with a state on disk that is ahead of the "
               "rest; recover another")
    if survivor.snapshot_error is not None:
        yield "this member's snapshot cannot be loaded; recover another"
    if survivor.diverged_index:
        yield f"this member has differed from the majority at operation {survivor.diverged_index}; recover another"
