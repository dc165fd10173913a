"""Loads the online commands that other packages register as entry points, because this package must not import them.

    [project.entry-points."kudu_storage.commands"]
    "local_replica.copy_from_remote" = "kudu_servers.commands.tablet_copy:copy_from_remote"
"""
from typing import Any, Final
lazy from importlib import metadata
lazy from importlib.metadata import EntryPoints

import click

from kudu_storage.cli.flags import FlagGroup
from kudu_storage.process.shadowing import check_consensus_is_ours

ENTRY_POINTS: Final = "kudu_storage.commands"


def entry_points(*, group: str, **wanted: Any) -> EntryPoints:
    """Import the entry point machinery lazily: it takes as long as click, and a group's own commands do not need it."""
    return metadata.entry_points(group=group, **wanted)


class PluggedGroup(FlagGroup):
    """A group with commands of its own, and those that were plugged in as `<name of the group>.<name>`."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        prefix, names = f"{self.name}.", entry_points(group=ENTRY_POINTS).names
        plugged = (name.removeprefix(prefix) for name in names if name.startswith(prefix))
        return sorted({*super().list_commands(ctx), *plugged})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, cmd_name) or plugged_command(f"{self.name}.{cmd_name}")


def plugged_command(name: str) -> click.Command | None:
    """Load a command by the full name of its entry point."""
    for point in entry_points(group=ENTRY_POINTS, name=name):
        check_consensus_is_ours()
        command = point.load()
        assert isinstance(command, click.Command)
        return command
    return None
