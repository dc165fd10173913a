"""The arguments of a repair, and the command that has them. Read-only."""
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from kudu_storage.common.shell import command
from kudu_storage.errors import InvalidArgument, LossNotAccepted, Unsupported
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.layout import CONSENSUS_META, TABLET_META, WALS, tablet_id_by_path
from kudu_storage.fs.files.presence import exists, is_dir, is_file
from kudu_storage.fs.object_stores.paths import address_prefix, without_secrets
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.wal.fill.copies import NO_BACKUPS, Backups
from kudu_storage.wal.missing_log import is_log, no_log
from kudu_storage.wal.tools.repair_steps import Keep, Step
from kudu_storage.wal.way_out import KEY_HINT, accepting_command, archives_of, restore_advice


@dataclass(frozen=True, slots=True)
class Request:
    """The fields are as for `repair()`. For a plain log, all roots are its directory."""

    roots: ServerRoots
    sources: tuple[str, ...] = ()
    keep: Keep | None = None
    table_name: str | None = None
    provider: KeyProvider | None = None
    recreates_missing: bool = False
    backups: Backups = NO_BACKUPS

    def names_log(self) -> bool:
        """Tell a plain log from tablets. Raises for any other directory, and for arguments that do not apply."""
        roots, root = self.roots, self.roots.wal_root
        if not all(self.sources):
            raise InvalidArgument("the path of a source is empty")
        if any(is_dir(root / name) for name in (WALS, TABLET_META, CONSENSUS_META)):
            if is_dir(kinds.SNAPSHOT.path(root)) and not is_dir(roots.metadata_root / TABLET_META):
                raise Unsupported("the directory belongs to a RaftReplica, which must not forget what it has "
                                  "acknowledged", path=str(root),
                                  advice="start it, so that its peers repair it; without peers, restore a backup")
            if self.keep is not None:
                raise InvalidArgument("keep does not apply to tablets, whose rows must lack no earlier write")
            return False
        if not is_dir(root) or not is_log(root):
            raise no_log(root, f"the directory that holds {WALS}")
        if is_file(root / "latest") and not exists(root / kinds.LOCK.name):
            raise InvalidArgument("the directory is a timeline of an archive, which nothing may change", path=str(root),
                                  advice="the directory of the log itself")
        if tablet_id_by_path(str(root)) is not None:
            raise InvalidArgument("this log belongs to a replica, whose other files must fit it", path=str(root),
                                  advice=command("repair", root.parent.parent))
        if self.table_name is not None or self.recreates_missing \
                or (*roots.data_roots, roots.metadata_root) != (root, root):
            raise InvalidArgument("the directory holds a log, which has no table, data directories or metadata "
                                  "directory", path=str(root), advice="leave out those arguments")
        return True

    def options(self) -> list[str]:
        given = ("--table-name", self.table_name), ("--keep", self.keep)
        return [word for name, value in given if value for word in (name, value)] \
            + ["--recreate-missing"] * self.recreates_missing

    def require_accepted(self, steps: Sequence[Step], accept_loss: bool) -> None:
        """Raise LossNotAccepted. A user who names a repository wants to keep the rows that its backups have."""
        losses, is_in_backups = [loss for step in steps for loss in step.losses], any(s.is_in_backups for s in steps)
        repositories = self._backup_names(self.sources) if losses and is_in_backups else {}
        if not losses or (accept_loss and not repositories):
            return
        # A source's URL may have credentials, so it is not repeated.
        again = "the same command with --accept-loss" if any(map(address_prefix, self.sources)) else \
            accepting_command(self.roots, self.options(), [one for one in self.sources if one not in repositories])
        keeping = self._restoring(repositories) if is_in_backups else \
            "--from with a backup or an archive that has this data, or a restore"
        raise LossNotAccepted(f"the repair would give up {'; and '.join(losses)}", path=str(self.roots.wal_root),
                              losses=losses, advice=f"{keeping}; to go on without it, {again}, or accept_loss=True"
                                                    + f"; {KEY_HINT}" * bool(self.provider))

    def _backup_names(self, sources: Iterable[str]) -> dict[str, str]:
        """Return the sources that have backups of these tablets, each with the name that a restore takes."""
        tablet_ids = [files.tablet_id for files in self.roots.tablets()]
        return {source: name for source in sources if (name := self.backups.name_of(source, tablet_ids))}

    def _restoring(self, repositories: dict[str, str]) -> str:
        root = self.roots.wal_root
        for source, name in (repositories or self._backup_names(filter(is_dir, archives_of(self.roots)))).items():
            place = without_secrets(source) if address_prefix(source) else source
            words = "archive", "restore", place, name, f"{root}.restored", "--surviving", root, "--take-over"
            return f"{command(*words)} restores it from a backup into a new directory, which then replaces this one"
        return restore_advice(self.roots)
