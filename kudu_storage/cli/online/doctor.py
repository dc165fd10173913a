"""`kudu-storage cluster doctor`: prints the findings of client/admin/doctor, with commands to paste."""
import sys
from collections.abc import Iterator, Sequence
from typing import Final
lazy import textwrap

import click

from kudu_storage.cli.online.command import OnlineCommand
from kudu_storage.cli.online.connection import Connection, with_connection, with_masters
from kudu_storage.cli.output import ByteExactOutput
from kudu_storage.cli.tls_options import TLS_OPTIONS
from kudu_storage.common.shell import shell_text
lazy from kudu_storage.client.admin.advice import Command, Step, listed
lazy from kudu_storage.client.admin.doctor.diagnosis import diagnose
lazy from kudu_storage.client.admin.doctor.examination import examine
lazy from kudu_storage.client.admin.doctor.findings import Finding, tables_named
lazy from kudu_storage.client.admin.doctor.scrubs import scrub_summary
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.common.report_text import counted

# The options without which a printed command could not connect to a secured cluster.
_SECURITY_OPTIONS: Final = ("sasl_protocol_name", "require_authentication", "encryption_policy", "jwt_file",
                            "trusted_certificate_file", *TLS_OPTIONS)
_WIDTH: Final = 120


@click.command("doctor", cls=OnlineCommand)
@with_masters
@click.option("--check_locations/--nocheck_locations", default=True,
              help="Count a tablet with a majority of its voters in one location as an error, and not as a warning.")
@with_connection
def doctor(masters: tuple[Address, ...], connection: Connection, check_locations: bool) -> None:
    """Explain each problem of a cluster, and print the commands that repair it. This command changes nothing.

    A cluster is healthy if ksck finds no error, clients can write and read every tablet, and all replicas and masters
    keep up with their leaders. The exit code is then 0, even with warnings, and 1 otherwise.

    Soft-deleted tables count too. Each leader is sent a write without columns, which it rejects and Kudu's servers log,
    and each voter is scanned for one row. An unhealthy tablet gets 3 s to recover, and a failed probe is repeated for
    10 s, or four Raft heartbeats if that is longer. A Kudu master that is cut off may be noticed only after 30 s. The
    printed commands are quoted for a POSIX shell; names with control characters need bash or zsh.
    """
    evidence = connection.run(masters, lambda cluster: examine(cluster, connection.timeout_s,
                                                               start_wait_s=connection.timeout_s))
    findings = diagnose(evidence, check_locations=check_locations)
    ByteExactOutput().write(scrub_summary(evidence)
                            + findings_text(findings, list(security_flags(click.get_current_context()))))
    sys.exit(0 if all(finding.is_warning for finding in findings) else 1)


def security_flags(context: click.Context) -> Iterator[str]:
    """Yield the options of this command that a recommended command needs too."""
    for name in _SECURITY_OPTIONS:
        if context.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE:
            given = context.params[name]
            for value in given if isinstance(given, tuple) else (given,):
                yield f"--{name}={value}"


def findings_text(findings: Sequence[Finding], connection_flags: Sequence[str] = ()) -> str:
    """Format the findings. Each command is one line, and no other line is indented as far."""
    lines = []
    for finding in findings:
        lines += _wrapped(finding.cause, "Warning: " if finding.is_warning else "Error: ")
        if tablets := finding.tablets:
            tables = tables_named({tablet.table_name for tablet in tablets})
            lines += _wrapped(f"This affects {counted(len(tablets), 'tablet')} of {tables}: "
                              f"{listed(tablet.id for tablet in tablets)}.", "  ")
        for step in finding.steps:
            lines += step_lines(step, connection_flags)
        lines.append("")
    errors = [finding for finding in findings if not finding.is_warning]
    if not errors:
        lines.append("The cluster is healthy.")
    elif all(error.hides_health for error in errors):
        lines.append("The cluster's health is unknown.")
    else:
        lines.append(f"The cluster is not healthy: {counted(len(errors), 'problem')} found.")
    return "".join(f"{line}\n" for line in lines)


def step_lines(step: Step, connection_flags: Sequence[str]) -> list[str]:
    return [*_wrapped(step.text, "  - "), *(f"      {command_line(one, connection_flags)}" for one in step.commands)]


def escaped(text: str) -> str:
    """Escape control characters, because servers and users choose parts of the text."""
    return "".join(character if character.isprintable() else repr(character)[1:-1] for character in text)


def _wrapped(text: str, prefix: str) -> list[str]:
    return textwrap.wrap(escaped(text), _WIDTH, initial_indent=prefix, break_long_words=False, break_on_hyphens=False,
                         subsequent_indent="    " if "-" in prefix else "  ")


def command_line(command: Command, connection_flags: Sequence[str] = ()) -> str:
    """Return a line that a shell turns into exactly these arguments, none of which is taken for a flag."""
    flags = [*command.flags, *(() if command.is_offline else connection_flags)]
    words = [*flags, "--", *command.arguments] if any(word.startswith("-") for word in command.arguments) \
        else [*command.arguments, *flags]
    return shell_text("kudu-storage", *command.name.split(), *words)
