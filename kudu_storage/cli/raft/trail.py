"""The command `kudu-storage raft trail`. It only parses options and prints."""
import os

import click

from kudu_storage.cli.flags import FlagCommand
lazy from consensus.replica.trail import BEFORE, read_trail
lazy from kudu_storage.errors import DiskError, NotFound


@click.command("trail", cls=FlagCommand)
@click.argument("folder", type=click.Path())
@click.option("--last", metavar="N", type=click.IntRange(min=1), help="Print only the last N events.")
def trail(folder: str, last: int | None) -> None:
    """Print a replica's Raft history: elections, votes, config changes, starts and stops.

    FOLDER is the directory of one consensus.RaftReplica, or a directory that contains those of several members, whose
    events are then merged by time. Times are in UTC. The replicas may be running.
    """
    lines = []
    found = find_trails(folder)
    for path in found:
        member = os.path.relpath(os.path.dirname(os.path.dirname(path)), folder)
        lines += [(when, "" if member == "." else f"{member}: ", what) for when, what in read_trail(path)]
    lines.sort(key=lambda line: line[0])
    for when, member, what in lines[-last if last else 0:]:
        click.echo(f"{when} {member}{what}")


def find_trails(directory: str) -> list[str]:
    """Return the trail files in `directory`, or else those in its subdirectories. Raises NotFound or DiskError."""
    try:
        places = [directory, *sorted(entry.path for entry in os.scandir(directory) if entry.is_dir())]
    except FileNotFoundError:
        raise NotFound("the directory does not exist", path=directory) from None
    except OSError as error:
        raise DiskError(f"cannot list the directory: {error.strerror}", path=directory) from error
    for some in (places[:1], places[1:]):
        trails = [os.path.join(place, "trail") for place in some]
        found = {os.path.join(path, name.removesuffix(BEFORE)) for path in trails if os.path.isdir(path)
                 for name in os.listdir(path)}
        if found:
            return sorted(found)
    raise NotFound("the directory contains no Raft history (trail)",
                   path=directory, advice="pass the directory that was given to RaftReplica")
