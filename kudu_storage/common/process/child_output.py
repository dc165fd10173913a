"""Runs a command that a flag names, and reads its short output. It blocks."""
import os
import selectors
import subprocess
import time
from collections.abc import Sequence

from kudu_storage.common.process.process_tree import end_process_tree


class CommandFailed(Exception):
    """The text completes a sentence about the command. It quotes neither the command nor its output."""


class TooMuchOutput(CommandFailed):
    """The command has printed more than its limit."""


def output_of(command: Sequence[str], *, bytes_max: int, timeout_s: float, shows_errors: bool = False) -> bytes:
    """Return the standard output of a command, which runs without a shell. Raises CommandFailed.

    A command that exceeds a limit is ended, together with its children.

    Args:
        shows_errors: Whether the command gets this process's standard error.
    """
    try:
        status, output = _run(command, bytes_max, timeout_s, shows_errors)
    except OSError as error:
        raise CommandFailed(f"could not be run: {error.strerror}") from None
    except ValueError:
        raise CommandFailed("has a NUL character") from None
    except subprocess.TimeoutExpired:
        raise CommandFailed(f"did not finish within {timeout_s:g} s") from None
    if status:
        raise CommandFailed(f"failed with exit status {status}")
    return output


def _run(command: Sequence[str], bytes_max: int, timeout_s: float, shows_errors: bool) -> tuple[int, bytes]:
    deadline, output = time.monotonic() + timeout_s, b""
    with selectors.PollSelector() as selector, subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
            stderr=None if shows_errors else subprocess.DEVNULL) as child:
        try:
            assert child.stdout is not None
            pipe = selector.register(child.stdout, selectors.EVENT_READ).fd
            while selector.select(deadline - time.monotonic()):
                if not (piece := os.read(pipe, bytes_max + 1 - len(output))):
                    return child.wait(deadline - time.monotonic()), output
                if len(output := output + piece) > bytes_max:
                    raise TooMuchOutput(f"printed more than the limit of {bytes_max} bytes")
            raise subprocess.TimeoutExpired(command[0], timeout_s)
        finally:
            end_process_tree(child, grace_s=0)
