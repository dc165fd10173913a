"""`kudu-storage raft`: commands for the replicas of a state machine. The package `consensus` plugs them in."""
import click

from kudu_storage.cli.plugged import PluggedGroup


@click.group(cls=PluggedGroup)
def raft() -> None:
    """Operate and inspect a replicated state machine (consensus.RaftReplica)."""
