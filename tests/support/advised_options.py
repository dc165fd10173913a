"""Finds the options in a command's message that the user could not give to anything that the message is about."""
import functools
import re
from collections.abc import Iterator, Sequence

import click

from kudu_storage.cli.main import root
from kudu_storage.cli.online.command import OnlineCommand

# Not the placeholder --name=value, nor a prefix such as --fs_*.
OPTION = re.compile(r"(?<![\w-])--(?!name=value)[a-z][\w-]*[a-z\d](?![\w-])")
# Kudu's servers call their flags configuration parameters, in errors that our commands pass on.
_ABOUT_A_SERVER = re.compile(r"server|master|configuration parameter|\bKudu\b|\bits\b|\btheir\b", re.IGNORECASE)
_OTHER_PROGRAM = re.compile(r"\b(?:pip install|setup\.py build_\w+) --[\w-]+|uWSGI with .*")


@functools.cache
def commands() -> dict[str, click.Command]:
    """All commands by name, such as "tserver quiesce stop"."""
    def below(group: click.Group, words: Sequence[str]) -> Iterator[tuple[str, click.Command]]:
        context = click.Context(group)
        for word in group.list_commands(context):
            command = group.get_command(context, word)
            if isinstance(command, click.Group):
                yield from below(command, [*words, word])
            elif command is not None:
                yield " ".join([*words, word]), command

    return dict(below(root, []))


@functools.cache
def options_of(name: str) -> frozenset[str]:
    """The spellings that a command accepts."""
    command, names = commands()[name], {"--help"}
    if flags := getattr(command, "_flags", None):
        names |= {f"--{no}{flag.name}" for flag in flags() for no in ("", "no")}
        names |= {"--flagfile", "--fromenv", "--tryfromenv"}
    for option in command.params:
        names |= {*option.opts, *option.secondary_opts}
        if getattr(option, "is_flag", False):
            names |= {f"--no{one[2:]}" for one in option.opts}
    if isinstance(command, OnlineCommand):
        names |= {f"--{one[2:].replace('_', '-')}" for one in names}
    return frozenset(names)


def command_in(arguments: Sequence[str]) -> str | None:
    words = [word.replace("-", "_") for word in arguments[:4]]
    return next((name for count in range(1, 5) if (name := " ".join(words[:count])) in commands()), None)


def _is_named(name: str, message: str) -> bool:
    """A word such as "replay" or "up" stands for a command only where it is written as one."""
    last = name.rpartition(" ")[2]
    if last not in message:
        return False
    return bool(re.search(rf"\b{name}\b" if " " in name else rf"(kudu-storage |`){name}\b|\b{name} command", message)
                or re.search(rf"\b{last} --", message))


def unknown_options(message: str, name: str) -> set[str]:
    """Return the options that belong neither to this command nor to one that the message names.

    A flag of the servers is fine too, unless commands have it as well and the message speaks of no server.
    """
    unknown = set(OPTION.findall(_OTHER_PROGRAM.sub("", message))) - options_of(name)
    return unknown and unknown - _options_of_others(message)


@functools.lru_cache(1000)
def _options_of_others(message: str) -> frozenset[str]:
    flags = _server_flags(only_theirs=not _ABOUT_A_SERVER.search(message))
    return flags.union(*(options_of(name) for name in commands() if _is_named(name, message)))


@functools.cache
def _server_flags(*, only_theirs: bool) -> frozenset[str]:
    servers = ("master run", "tserver run")
    flags = frozenset().union(*map(options_of, servers))
    return flags.difference(*(options_of(name) for name in commands() if only_theirs and name not in servers))
