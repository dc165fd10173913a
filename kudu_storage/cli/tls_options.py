"""The options for mutual TLS, which all commands that connect to a cluster or a Raft group share."""
from collections.abc import Callable
from typing import Any, Final

import click

lazy from kudu_storage.rpc.certificate_files import Tls

TLS_OPTIONS: Final = {
    "tls_certificate": ("FILE", "Certificate to present, for servers with mutual TLS."),
    "tls_key": ("FILE", "Private key of that certificate."),
    "tls_ca": ("FILE", "Certificates of the trusted CAs."),
    "tls_members": ("NAMES", "Comma-separated names in the members' certificates, which may have wildcards.")}


def with_tls[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the options to a command or its function, which passes its arguments to take_tls()."""
    options = [click.option(f"--{name}", f"--{name.replace('_', '-')}", metavar=metavar, help=text,
                            envvar=f"KUDU_STORAGE_{name.upper()}") for name, (metavar, text) in TLS_OPTIONS.items()]
    for option in options if isinstance(command, click.Command) else reversed(options):
        command = option(command)
    return command


def take_tls(arguments: dict[str, Any]) -> Tls | None:
    """Remove those options from a command's arguments, and return their certificates."""
    given = {name.removeprefix("tls_"): arguments.pop(name) for name in TLS_OPTIONS}
    missing = [f"--tls_{name}" for name, value in given.items() if value is None]
    if len(missing) == len(given):
        return None
    if missing:
        raise click.UsageError(f"mutual TLS also needs {' and '.join(missing)}")
    return Tls(**{**given, "members": given["members"].split(",")})
