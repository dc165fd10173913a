"""Repairs a store in rounds: each plans the steps that its files allow now, and runs them if their loss is accepted.

No state is kept between rounds, so a repair that was killed is simply run again. The last round finds nothing to do,
after it has read the whole store as opening does.
"""
import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage.common.disk_errors import disk_errors
from kudu_storage.errors import CorruptionError, DirectoryLocked, LogLocked
from kudu_storage.fs.file_system import locked
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.files.rights import disk_for_owner_of
from kudu_storage.fs.files.server_keys import offered
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.recovery.repair.request import Request
from kudu_storage.recovery.repair.roots import key_steps, root_steps
from kudu_storage.wal.log_directory import LogDirectory, default_disk
from kudu_storage.wal.log_key import unlock_log
from kudu_storage.wal.tools.repair_steps import Step, plain_log_steps
from kudu_storage.wal.way_out import restore_advice

_ROUNDS_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class RepairResult:
    """What a repair has done, or would do first. All are empty if the store was intact.

    Attributes:
        steps: A sentence for each change.
        losses: What was given up.
        set_aside: The directories with the files that were replaced or removed. Nothing deletes them.
    """

    steps: tuple[str, ...]
    losses: tuple[str, ...]
    set_aside: tuple[str, ...]


def run_repair(request: Request, *, accept_loss: bool, dry_run: bool = False, disk: Disk | None = None,
               on_step: Callable[[Step], None] = lambda _: None) -> RepairResult:
    """Like `kudu_storage.repair()`. `on_step` gets each step of a round before the first of them runs."""
    path, is_log = str(request.roots.wal_root), request.names_log()
    disk = disk or (default_disk(path) if is_log else _disk_of_tablets(request.roots))
    done: list[Step] = []
    aside: list[str | None] = []
    for _ in range(_ROUNDS_MAX):
        with disk_errors("cannot repair the store", path), contextlib.ExitStack() as sources, \
                contextlib.ExitStack() as locks:
            sources.enter_context(offered(request.provider))        # A backup has its own copy of the wrapped key.
            if not dry_run:
                _lock(request, is_log, disk, locks)
            steps = _log_steps(request, sources) if is_log else root_steps(request, sources, is_thorough=True)
            if not dry_run:
                request.require_accepted(steps, accept_loss)
            for step in steps:
                on_step(step)
            done += steps
            if not (steps or is_log or request.roots.tablets()):
                raise CorruptionError("the directory has no tablet left", path=path,
                                      advice=restore_advice(request.roots))
            if dry_run or not steps:
                return RepairResult(tuple(step.text for step in done),
                                    tuple(dict.fromkeys(loss for step in done for loss in step.losses)),
                                    tuple(filter(None, aside)))
            for step in sorted(steps, key=lambda step: step.opens_store):
                if step.opens_store:
                    locks.close()
                aside.append(step.run(disk))
    raise CorruptionError(f"this step does not repair the store: {done[-1].text}", path=path,
                          advice=restore_advice(request.roots))


def _disk_of_tablets(roots: ServerRoots) -> Disk:
    """What root adds belongs to the owner of the files that are left."""
    models = kinds.INSTANCE.path(roots.wal_root), kinds.DATA_INSTANCE.path(roots.data_roots[0])
    return next(filter(None, map(disk_for_owner_of, models)), Disk())


def _log_steps(request: Request, sources: contextlib.ExitStack) -> list[Step]:
    directory = request.roots.wal_root
    if steps := key_steps(request, kinds.LOG_KEY):
        return steps
    unlock_log(str(directory), request.provider)
    return plain_log_steps(str(directory), request.sources, request.keep, sources, request.backups)


def _lock(request: Request, is_log: bool, disk: Disk, locks: contextlib.ExitStack) -> None:
    """The logs' locks keep out our own openings. Kudu's servers lock only the data directories, as some steps do."""
    roots = request.roots
    try:
        if not is_log:
            with contextlib.suppress(CorruptionError, FileNotFoundError), locked(roots):
                pass
        for directory in [roots.wal_root] if is_log else filter(is_dir, (files.wal_dir for files in roots.tablets())):
            locks.callback(LogDirectory(str(directory), True, disk).close)
    except (LogLocked, DirectoryLocked) as error:
        error.advice = "stop the programs that use it"
        raise
