"""How a command that changes a cluster in several steps ends when it fails or is interrupted."""
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

import click

from kudu_storage.cli.online.command import print_error
from kudu_storage.cli.online.doctor import security_flags, step_lines
lazy from kudu_storage.client.admin.undo import UndoLog
lazy from kudu_storage.client.cluster.addresses import Address
lazy from kudu_storage.errors import KuduStorageError

# A terminal that closes sends SIGHUP twice, and `timeout` does so with SIGTERM. That must not end the undoing.
_SAME_SIGNAL_S: Final = 2.0


@contextmanager
def reporting_changes(masters: tuple[Address, ...], after_interrupt: str = "", *,
                      dies_of_signal: bool = True) -> Iterator[UndoLog]:
    """Yield an undo log, and print its report after the error if the block fails. The exit code is then 1.

    SIGTERM and SIGHUP interrupt the block as Ctrl-C does.

    Args:
        after_interrupt: Advice to print after an interrupt.
        dies_of_signal: Whether those two signals then end the process, as they do without a handler.
    """
    undo_log = UndoLog(masters)
    with _interrupted_by_signals(dies_of_signal):
        try:
            yield undo_log
        except BaseException as error:
            with suppress(OSError):     # the terminal may be gone
                if isinstance(error, KuduStorageError):
                    print_error(error)
                elif isinstance(error, KeyboardInterrupt):
                    click.echo(f"Aborted: interrupted. {after_interrupt}".rstrip(), err=True)
                flags = list(security_flags(click.get_current_context()))
                for step in undo_log.report():
                    click.echo("\n".join(step_lines(step, flags)), err=True)
            if isinstance(error, KuduStorageError | KeyboardInterrupt):
                sys.exit(1)
            raise


@contextmanager
def _interrupted_by_signals(dies_of_signal: bool) -> Iterator[None]:
    received: list[tuple[int, float]] = []

    def interrupt(number: int, _: object) -> None:
        if not received or time.monotonic() - received[-1][1] > _SAME_SIGNAL_S:
            received.append((number, time.monotonic()))
            raise KeyboardInterrupt

    try:
        with ExitStack() as handlers:
            for number in (signal.SIGTERM, signal.SIGHUP):
                if threading.current_thread() is threading.main_thread() and signal.getsignal(number) is signal.SIG_DFL:
                    handlers.callback(signal.signal, number, signal.signal(number, interrupt))
            yield
    finally:
        if received and dies_of_signal:
            signal.raise_signal(received[0][0])
