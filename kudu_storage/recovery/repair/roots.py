"""Plans the repair of a file system: first its instance files, which every tablet needs, and then each tablet."""
import contextlib
import os
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from kudu_storage._native.base import Disk
from kudu_storage.common.disk_errors import is_loss
from kudu_storage.errors import CorruptionError, KuduStorageError, NotFound, OutdatedSuperblock
from kudu_storage.fs.blocks.directories import DATA, FILE, INSTANCE_FILE, LOG, read_directory_instance, write_directory
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.file_system import all_roots
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.kinds import FileKind, Loss
from kudu_storage.fs.files.layout import TABLET_META
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.files.server_keys import read_wrapped_key
from kudu_storage.fs.instance import Instance, read_instance, write_instance
from kudu_storage.fs.object_stores.paths import address_prefix
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.set_aside import link_aside, make_directories
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.recovery.repair.request import Request
from kudu_storage.recovery.repair.states import readable, root_verdict
from kudu_storage.recovery.repair.tablet import tablet_steps
from kudu_storage.wal.tools.lost_key import has_lost_key, key_file_in
from kudu_storage.wal.tools.repair_steps import Step
from kudu_storage.wal.way_out import (
    LOST_ROWSET,
    accepting_command,
    archives_of,
    lost_key_advice,
    planned_advice,
    restore_advice,
    unplanned_advice,
)


def root_steps(request: Request, sources: contextlib.ExitStack, *, is_thorough: bool) -> list[Step]:
    """Return the steps that can run now.

    Unless it `is_thorough`, it finds only the corruption that stops opening, and estimates the loss of rows.
    """
    roots = request.roots
    for directory in _missing_directories(roots)[:1]:
        if not request.recreates_missing:
            raise NotFound("the directory is missing", path=str(directory), advice=(
                f"mount its disk, or name its place in --fs_data_dirs or --fs_metadata_dir; {_if_lost(request)}"))
        return [Step(f"{directory}: make the directory again", partial(make_directories, str(directory)))]
    if steps := key_steps(request, kinds.INSTANCE):
        return steps
    roots.unlock(request.provider)
    faults = root_verdict(roots).faults
    steps = [_replacing(fault.path, fault.state.value, roots.wal_root,
                        _instance_writer(roots) if fault.kind is kinds.INSTANCE else _data_writer(roots, fault.path))
             for fault in faults[:1]]
    return steps or [step for files in roots.tablets() for step in tablet_steps(request, files, sources, is_thorough)]


def _missing_directories(roots: ServerRoots) -> list[Path]:
    """No file shows whether these are lost or elsewhere, and a second data directory would split the tablet."""
    directories = roots.metadata_root / TABLET_META, *(root / DATA for root in roots.data_roots)
    return [directory for directory in directories if not is_dir(directory)]


def _if_lost(request: Request) -> str:
    repairing = accepting_command(request.roots, [*request.options(), "--recreate-missing"], ())
    return f"if it is lost, restore a backup, or let {repairing} give up the rows that the log cannot rebuild"


def key_steps(request: Request, kind: FileKind) -> list[Step]:
    """Return the step that takes a lost key from a source. Raises CorruptionError if none has it."""
    root = request.roots.wal_root
    if not _lacks_key(request.roots, kind):
        return []
    if (found := key_file_in(request.sources, root, request.provider)) is None:
        raise CorruptionError("the file with the store's wrapped key is missing or corrupt, and no source has one that "
                              "the given key opens", path=kind.path(root), advice=lost_key_advice(request.roots))

    def write(path: str, disk: Disk) -> None:
        write_instance(path, read_instance(found)._replace(format_stamp="repaired"), disk=disk)
        if kind is kinds.INSTANCE:      # An archive's file has no server's uuid.
            request.roots.unlock(request.provider)
            write_instance(path, Instance(_uuid_of(request.roots), "repaired", read_wrapped_key(path)), disk=disk)

    return [_replacing(kind.path(root), f"lost, with the key in {found}", root, write)]


def _lacks_key(roots: ServerRoots, kind: FileKind) -> bool:
    return has_lost_key(roots.wal_root, kind) and not any(_instances(roots))


def _replacing(path: str, state: str, root: Path, write: Callable[[str, Disk], None]) -> Step:
    def run(disk: Disk) -> str | None:
        aside = link_aside(str(root), [path], disk) if exists(path) else None
        write(path, disk)
        return aside

    return Step(f"{path}: replace the file, which is {state}", run)


def _instances(roots: ServerRoots) -> Iterator[Instance]:
    return filter(None, (readable(read_instance, kinds.INSTANCE.path(root)) for root in all_roots(roots)))


def _instance_writer(roots: ServerRoots) -> Callable[[str, Disk], None]:
    instance = next(_instances(roots), None) or Instance(_uuid_of(roots), "repaired")
    return lambda path, disk: write_instance(path, instance, disk=disk)


def _uuid_of(roots: ServerRoots) -> str:
    """Return the one peer that all tablets have, or a new uuid if none records any. Raises CorruptionError."""
    configs = [{peer.uuid for peer in metadata.peers} for files in roots.tablets()
               if (metadata := readable(read_consensus_metadata, files.cmeta_path)) is not None]
    if len(uuids := set.intersection(*configs) if configs else {os.urandom(16).hex()}) != 1:
        raise CorruptionError("the instance file is lost, and the tablets do not show which of their peers this is",
                              path=str(roots.wal_root), advice="restore the file, or replace the server")
    return uuids.pop()


def _data_writer(roots: ServerRoots, path: str) -> Callable[[str, Disk], None]:
    """The other data directories and the superblocks list the uuid that no intact file has."""
    directory = Path(path).parent
    superblocks = [one for files in roots.tablets() if (one := readable(read_superblock, files.superblock_path))]
    others = [other.dir_set for root in roots.data_roots
              if (other := readable(read_directory_instance, root / DATA / INSTANCE_FILE)) is not None]
    uuids = {uuid.decode() for group in (*(one.all_uuids for one in others),
                                         *(one.message.data_dir_group.uuids for one in superblocks)) for uuid in group}
    free = uuids - {one.uuid.decode() for one in others} or {os.urandom(16).hex()}
    if len(free) > 1:
        raise NotFound("a data directory is missing", path=str(directory),
                       advice="mount its disk, and list all data directories in --fs_data_dirs; otherwise restore it")
    dir_type = FILE if any(map(is_dir, directory.glob("[0-9a-f][0-9a-f]"))) else LOG
    return lambda _, disk: write_directory(directory, min(free), uuids | free, dir_type, disk)


def advise_tablets(error: KuduStorageError, roots: ServerRoots, table_name: str | None,
                   provider: KeyProvider | None) -> None:
    """Let an error that has stopped the opening of a tablet name its way out, if a repair has anything to do."""
    with contextlib.suppress(KuduStorageError, OSError):
        if (advice := _advice_for(error, roots, table_name, provider)) is not None:
            # The error's own advice stays if the caller's arguments, or a restore of theirs, may be the cause.
            is_alone = is_loss(error) and not isinstance(error, NotFound | OutdatedSuperblock)
            is_alone = is_alone or not error.advice or advice in error.advice or error.advice in advice
            error.advice = advice if is_alone else f"{advice}; or else {error.advice}"


def _advice_for(error: KuduStorageError, roots: ServerRoots, table_name: str | None,
                provider: KeyProvider | None) -> str | None:
    if _lacks_key(roots, kinds.INSTANCE):
        return lost_key_advice(roots)
    if error.fault != "disk" and root_verdict(roots, roots.tablets()).loss < Loss.REPAIR:
        return None
    names = {(one := readable(read_superblock, files.superblock_path)) and one.table_name for files in roots.tablets()}
    request = Request(roots, table_name=table_name if None in names and table_name not in names else None,
                      provider=provider)
    if _missing_directories(roots):
        return f"{error.advice}; {_if_lost(request)}" if error.advice else _if_lost(request)
    with contextlib.ExitStack() as sources:
        steps = root_steps(request, sources, is_thorough=False)
    if any(step.needs_restore for step in steps) and not any(map(address_prefix, archives_of(roots))):
        return restore_advice(roots)
    if not steps or any(LOST_ROWSET in step.losses for step in steps):
        return unplanned_advice(roots, LOST_ROWSET) if steps or isinstance(error, CorruptionError) else None
    return planned_advice(roots, [loss for step in steps for loss in step.losses], *request.options(),
                          is_encrypted=any(one.key for one in _instances(roots)))
