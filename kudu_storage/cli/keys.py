"""The options with which offline commands get the key of encrypted directories. They have the servers' names."""
import functools
import os
from collections.abc import Callable
from typing import Any, Final, cast

import click

lazy from kudu_servers.security.key_options import KeyOptions
lazy from kudu_storage.errors import KuduStorageError, MissingKey
lazy from kudu_storage.fs.files.key_providers import (
    DEFAULT_PROVIDER_WARNING,
    DefaultProvider,
    KeyProvider,
    UnnamedProvider,
    WrappedKey,
)
lazy from kudu_storage.fs.files.server_keys import offered, unlock
lazy from kudu_storage.keys import read_key_file
lazy from kudu_storage.wal.reader import list_segments, open_segment

_PROVIDER: Final = "kudu_storage.key_provider"      # in the context's `meta`
_KMS_KEY_NAME: Final = "kudu_cluster_key"
_OPTIONS: Final[dict[str, dict[str, Any]]] = {
    "encryption_key_file": {"metavar": "FILE", "help": "File that holds the {} key."},
    "encryption_key_cmd": {"metavar": "COMMAND", "help": "Command that prints the {} key."},
    "encryption_key_provider": {"type": click.Choice(["default", "ranger-kms"]), "help": "Provider of the {} key."},
    "ranger_kms_url": {"metavar": "URLS", "help": "Comma-separated URLs of the KMS that has the {} key."},
    "encryption_cluster_key_name": {"metavar": "NAME",
                                    "help": f"Name of the {{}} key in the KMS. Default: {_KMS_KEY_NAME}."},
}


def provider_options[Command: Callable[..., Any]](prefix: str, adjective: str) -> Callable[[Command], Command]:
    """Return a decorator that adds the options which take_provider() reads."""
    def decorate(command: Command) -> Command:
        for name, settings in reversed(_OPTIONS.items()):
            command = click.option(f"--{prefix}{name}", f"--{prefix}{name}".replace("_", "-"),
                                   **{**settings, "help": settings["help"].format(adjective)})(command)
        return command
    return decorate


def take_provider(arguments: dict[str, Any], prefix: str = "") -> KeyProvider | None:
    """Remove these options from a command's arguments, and return their provider, or None if none was given."""
    given = {name: value for name in _OPTIONS if (value := arguments.pop(prefix + name)) is not None}
    if not given:
        return None
    for name, value in given.items():
        if not value:       # such as an unset variable of the shell
            raise click.UsageError(f"--{prefix}{name} must not be empty")
    if "encryption_cluster_key_name" in given and "ranger_kms_url" not in given:
        raise click.UsageError(f"--{prefix}encryption_cluster_key_name requires --{prefix}ranger_kms_url")
    values = {**dict.fromkeys(_OPTIONS, ""), "encryption_cluster_key_name": _KMS_KEY_NAME, **given}
    return KeyOptions(**values).provider() or DefaultProvider()


def with_keys[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the key options, and let the command read the directories that their key unlocks."""
    @functools.wraps(command)
    def run(*, encrypt_data_at_rest: bool, instance_file: str | None = None, **arguments: Any) -> Any:
        provider = take_provider(arguments) or (UnnamedProvider() if encrypt_data_at_rest else None)
        click.get_current_context().meta[_PROVIDER] = provider
        if instance_file is not None:
            unlock([instance_file], provider or DefaultProvider())
        with offered(provider, instance_file):
            return command(**arguments)

    flag = click.option("--encrypt_data_at_rest", "--encrypt-data-at-rest", is_flag=True,
                        help="Use encryption at rest. The options below imply it.")
    return cast("Command", flag(provider_options("", "cluster")(run)))


def with_file_keys[Command: Callable[..., Any]](command: Command) -> Command:
    """Like with_keys(), for a command that also reads files which were taken out of their directories."""
    return click.option("--instance_file", "--instance-file", type=click.Path(exists=True, dir_okay=False),
                        help="Instance file with the server key, for encrypted files that were moved out of their "
                             "server's directories.")(with_keys(command))


def with_old_keys[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the option for keys that were rotated, which the command gets as `old_keys`."""
    def read(_context: click.Context, _option: click.Parameter, paths: tuple[str, ...]) -> list[bytes]:
        if not paths:
            return []
        return [read_key_file(path) for path in paths]

    return click.option("--old_encryption_key_file", "--old-encryption-key-file", "old_keys", multiple=True,
                        metavar="FILE", callback=read,
                        help="File that holds a cluster key which was rotated since. It can be repeated.")(command)


def given_provider() -> KeyProvider | None:
    """Return the provider that the running command's options name, or None if they do not ask for encryption."""
    provider: KeyProvider | None = click.get_current_context().meta.get(_PROVIDER)
    return provider


def new_server_key() -> WrappedKey | None:
    """Return a key for directories that the running command formats, or None if they are not to be encrypted."""
    if (provider := given_provider()) is None:
        return None
    key = provider.generate()
    warn_if_default(provider)
    return key


def warn_if_default(provider: KeyProvider) -> None:
    if isinstance(provider, DefaultProvider):
        click.echo(f"warning: {DEFAULT_PROVIDER_WARNING}", err=True)


def require_log_key(path: str | os.PathLike[str]) -> None:
    """Raise MissingKey or WrongKey for a log or a segment, before a report would list its files as unreadable."""
    try:
        for segment in [file.path for file in list_segments(path)[:1]] if os.path.isdir(path) else [path]:
            open_segment(segment).close()
    except MissingKey:
        raise
    except KuduStorageError:
        pass        # the command reports it in its own way
