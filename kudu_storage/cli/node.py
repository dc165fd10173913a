"""`kudu-storage node`: commands for a node's directory. The package `kudu_servers` plugs them in."""
import click

from kudu_storage.cli.plugged import PluggedGroup


@click.group(cls=PluggedGroup)
def node() -> None:
    """Operate a group of nodes (kudu_servers.Node) from the machine of one of them."""
