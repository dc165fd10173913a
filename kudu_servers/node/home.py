"""A node as the processes of one program share it: each competes for the directory, and all are its clients.

- A forked child joins the competition at its first use of the node. So the workers of a process pool, which never use
  it, do not keep it running.
- gunicorn's master process starts nothing. Its workers join once they have their user and their kind of threads.
- A process that gives no arguments, such as a script, takes those that the program has last given, except `insecure`.
- A process under gevent never serves, because the servers need the operating system's threads.
"""
import contextlib
import inspect
import os
import sys
from collections.abc import Callable, Mapping
from typing import Any

from consensus.transport.addresses import split_address
from kudu_servers.node.directory import NodeLock, Record, read_arguments, read_record, write_arguments
from kudu_servers.node.local_reads import LocalReplicas
from kudu_servers.node.settings import Settings, master_address
from kudu_servers.node.supervisor import Supervisor, claim, name_in
from kudu_storage._native.base import threads_are_greenlets
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.common.background.threads import sleep
from kudu_storage.common.process.forks import process_lock, refuse_fork_without_hooks
from kudu_storage.errors import InvalidArgument, TabletClosed

_RECORD_POLL_S = 0.01


class Home:
    """What a node's clients and tables know of it. `prepare` is called in each process before it joins.

    See Supervisor for `overrides`.
    """

    def __init__(self, directory: str, settings: Settings, prepare: Callable[[str], None],
                 overrides: Mapping[str, Any] | None = None) -> None:
        self.directory, self.settings, self.replicas = directory, settings, LocalReplicas()
        self._is_dedicated, self._gives_arguments = overrides is not None, settings != Settings()
        self.is_closed = False
        self._overrides, self._prepare = overrides, prepare
        self._supervisor: Supervisor | None = None
        self._joined_pid = self._parent_pid = 0
        if (arbiter := _gunicorn_arbiter()) is None:
            self.join()
        else:
            self._join_in_workers(arbiter.cfg)

    def _join_in_workers(self, config: Any) -> None:
        def join_first(worker: object) -> None:
            if not self.is_closed:
                self.join()
            hook(worker)

        self._parent_pid, hook = os.getpid(), config.post_worker_init
        config.set("post_worker_init", join_first)

    @property
    def awaits_fork(self) -> bool:
        """Whether this is gunicorn's master process, which leaves the serving to its workers."""
        return self._parent_pid == os.getpid()

    def join(self) -> None:
        """Compete for the directory, unless this process does already. Raises as Node.open(), or TabletClosed."""
        if self.is_closed:
            raise TabletClosed("the node is closed", path=self.directory)
        if self._joined_pid == os.getpid():
            return
        if self.awaits_fork:
            raise InvalidArgument("gunicorn's master process can open a node and its tables, but not use them",
                                  advice="the first use in a worker, as in the hook post_worker_init")
        refuse_fork_without_hooks()
        with process_lock():
            if self._joined_pid != os.getpid():
                self._join()
                self._joined_pid = os.getpid()

    def _join(self) -> None:
        directory, settings = self.directory, self.settings
        self._prepare(directory)
        if not self._gives_arguments and not self._is_dedicated:
            self._overrides, stored = {"insecure": False}, read_arguments(directory) or {}
            self.settings = Settings.from_json({name: stored[name] for name in ("tls", "flags") if name in stored})
        name_in(directory, settings, read_record(directory))
        self.replicas.clear()
        if not threads_are_greenlets():
            self._supervisor = Supervisor(directory, settings, self.replicas, self._overrides,
                                          is_dedicated=self._is_dedicated)
        else:       # The servers need the operating system's threads.
            with contextlib.closing(NodeLock(directory, is_dedicated=False)) as lock, contextlib.ExitStack() as held:
                if lock.acquire():
                    claim(directory, settings, held)
        self._record = self._await_record()
        if self._gives_arguments or read_arguments(directory) is None:
            write_arguments(directory, settings.to_json())

    def _await_record(self) -> Record:
        """The process that has won the lock writes it first of all."""
        for _ in range(3000):
            if (record := read_record(self.directory)) is not None:
                return record
            sleep(_RECORD_POLL_S)
        raise InvalidArgument("another process has locked this directory, but does not serve it", path=self.directory)

    def record(self) -> Record:
        """Return the current record, or the last one while the directory is being replaced."""
        self.join()
        with contextlib.suppress(OSError):
            self._record = read_record(self.directory) or self._record
        return self._record

    @property
    def tserver(self) -> Address:
        return Address(*split_address(self._record.address))

    def masters(self) -> list[Address]:
        """Return this node's master and those of the stored members. `peers` might lead to another group."""
        record = self.record()
        return [Address(*split_address(master_address(at))) for at in dict.fromkeys([record.address, *record.members])]

    def close(self) -> None:
        self.is_closed = True
        if self._supervisor is not None:
            self._supervisor.stop()


def _gunicorn_arbiter() -> Any:
    """Return gunicorn's Arbiter if it is loading the application before it forks, as with --preload."""
    if (module := sys.modules.get("gunicorn.arbiter")) is None:
        return None
    frame = inspect.currentframe()
    while frame is not None and frame.f_globals is not vars(module):
        frame = frame.f_back
    return frame.f_locals["self"] if frame is not None and frame.f_code.co_name == "setup" else None
