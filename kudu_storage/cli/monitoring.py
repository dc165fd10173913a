"""`kudu-storage monitoring`: prints the Grafana dashboard and the Prometheus alert rules that the package ships."""
from importlib.resources import files

import click

from kudu_storage.cli.flags import FlagGroup


@click.group(cls=FlagGroup)
def monitoring() -> None:
    """Print a Grafana dashboard and Prometheus alert rules.

    Both read the labeled metrics of this package's servers, which Prometheus finds at /metrics on their web ports.
    """


@monitoring.command()
def alerts() -> None:
    """Print alert rules for Prometheus, as YAML.

    Save them to a file and list that under `rule_files`. The name of the job that scrapes the servers must begin with
    "kudu".
    """
    _print("alerts.yml")


@monitoring.command()
def dashboard() -> None:
    """Print a dashboard for Grafana, as JSON.

    Import it under Dashboards > New > Import, or save it in a directory that Grafana provisions from.
    """
    _print("dashboard.json")


def _print(name: str) -> None:
    click.echo((files("kudu_storage.cli") / "assets" / name).read_text(encoding="utf-8"), nl=False)
