"""The operator's command with which `cluster rolling_restart` restarts one server."""
import asyncio
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterable, Sequence
from typing import Final

from kudu_storage.client.admin.restarts.rolling import Target
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.process.process_tree import end_process_tree
from kudu_storage.errors import InvalidArgument, NotFound

_PLACEHOLDER: Final = re.compile(r"(?<!\$)\{(\w+)\}")       # `${name}` belongs to a shell
# A tablet server chooses its own host name and UUID, and ssh hands its arguments to a shell.
_PLAIN: Final = re.compile(r"[\w:\[][\w.:%\[\]-]*", re.ASCII)
_POLL_S: Final = 0.1
_GRACE_S: Final = 3.0


def commands_for(template: Sequence[str], targets: Iterable[Target]) -> dict[Target, tuple[str, ...]]:
    """Fill in the placeholders for each server. Raises InvalidArgument or NotFound."""
    by_command: dict[tuple[str, ...], Target] = {}
    for target in targets:
        command = _filled(template, target)
        if (other := by_command.setdefault(command, target)) != target:
            raise InvalidArgument(f"the command is the same for {other} and {target}: {shlex.join(command)}",
                                  advice="placeholders that tell them apart, such as {host}, {kind} and {port}")
        if shutil.which(command[0]) is None:
            raise NotFound(f"{command[0]!r:.200} is not an executable program",
                           advice="the program and its arguments as separate words after --, or sh -c 'SCRIPT'")
    return {target: command for command, target in by_command.items()}


def _filled(template: Sequence[str], target: Target) -> tuple[str, ...]:
    values = {"kind": target.kind, "host": target.address.host, "port": str(target.address.port),
              "address": str(target.address), "uuid": target.uuid}

    def value_of(found: re.Match[str]) -> str:
        if (value := values.get(found[1])) is None:
            raise InvalidArgument(f"the command has the unknown placeholder {found[0]}",
                                  advice=", ".join(f"{{{name}}}" for name in values))
        if not _PLAIN.fullmatch(value):
            raise InvalidArgument(f"a server's {found[1]} is not safe to use in a command: {value!r:.200}")
        return value

    return tuple(_PLACEHOLDER.sub(value_of, word) for word in template)


async def run_command(command: Sequence[str], timeout_s: float) -> None:
    """Run a command with this process's output. It is ended on a timeout or a cancellation. Raises ClusterError."""
    deadline, what = Deadline(timeout_s), f"the command `{shlex.join(command)}`"
    try:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL)
    except OSError as error:
        raise statuses.cluster_error(statuses.RUNTIME_ERROR, f"{what} could not be run: {error.strerror}") from error
    with process:
        try:
            while (code := process.poll()) is None:
                deadline.note(None, what)
                await asyncio.sleep(_POLL_S)
        finally:
            end_process_tree(process, _GRACE_S)     # If it has become another user's, it is waited for.
    if code:
        raise statuses.cluster_error(statuses.RUNTIME_ERROR, f"{what} exited with {code}")
