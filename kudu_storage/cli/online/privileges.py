"""`kudu-storage privileges ...`: commands about the masters' policy for tables and columns."""
import sys

import click

from kudu_storage.cli.online.command import OnlineGroup, warn
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.client.admin.privileges.policy import Action
lazy from kudu_storage.client.admin.privileges.policy_file import read_policy
lazy from kudu_storage.client.admin.single_server import PRIVILEGES, lacks_service
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.common.protos import pb
lazy from kudu_storage.errors import ClusterError, Unsupported


@click.group("privileges", cls=OnlineGroup)
def privileges() -> None:
    """Check users' privileges, and validate a policy file."""


@privileges.command()
@with_masters
@click.argument("action", metavar="ACTION", type=click.Choice([one.value for one in Action], case_sensitive=False))
@click.argument("table_name", metavar="TABLE")
@click.argument("columns", metavar="[COLUMN...]", nargs=-1)
@click.option("--user", metavar="NAME", help="The user to ask about. Only a superuser may name another. Default: you.")
@with_connection
def check(masters: tuple[Address, ...], action: str, table_name: str, columns: tuple[str, ...], user: str | None,
          connection: Connection) -> None:
    """Ask the leader master whether a user has a privilege on a TABLE, and why.

    ACTION is select, insert, update, delete, alter, create, drop, metadata, all or delegate_admin. Only select takes
    columns. The exit code is 0 if the user has the privilege, and 1 if not or if that is unknown.
    """
    request = pb.CheckPrivilegeRequestPB(user=user, action=action, table_name=table_name, columns=columns)
    try:
        response: pb.CheckPrivilegeResponsePB = connection.run(masters, lambda cluster: cluster.masters.call(
            "CheckPrivilege", request, connection.deadline(), service=PRIVILEGES))
    except ClusterError as error:
        if lacks_service(error):
            raise Unsupported("the leader master does not support policy files",
                              advice="masters of kudu-storage 0.4 or newer") from error
        raise
    verdict, verb = ("Allowed", "has") if response.is_allowed else ("Denied", "lacks")
    scope = f"{', '.join(map(repr, columns))} of " if columns else ""
    click.echo(f"{verdict}: user {response.user!r} {verb} the privilege {action} on {scope}table {table_name!r}.")
    for reason in response.reasons:
        click.echo(f"  {reason}")
    for warning in response.warnings:
        warn(warning)
    sys.exit(0 if response.is_allowed else 1)


@privileges.command()
@click.argument("path", metavar="FILE")
def validate(path: str) -> None:
    """Check that a master would accept FILE as its --authz_policy_file. This needs no cluster."""
    policy = read_policy(path)
    count = len(policy.grants)
    click.echo(f"The policy is valid. It has {count} grant{'s' * (count != 1)} and the checksum {policy.checksum}.")
