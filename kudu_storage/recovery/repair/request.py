"""The arguments of a repair, and the command that has them. Read-only."""
from collections.abc import Sequence
from dataclasses import dataclass

from kudu_storage.common.shell import command
from kudu_storage.errors import InvalidArgument, LossNotAccepted, Unsupported
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.layout import CONSENSUS_META, TABLET_META, WALS, tablet_id_by_path
from kudu_storage.fs.files.presence import exists, is_dir, is_file
from kudu_storage.fs.object_stores.paths import address_prefix
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.wal.fill.copies import NO_BACKUPS, Backups
from kudu_storage.wal.missing_log import is_log, no_log
from kudu_storage.wal.tools.repair_steps import Keep, Step
from kudu_storage.wal.way_out import KEY_HINT, accepting_command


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
                raise InvalidArgument("keep does not apply to tablets, which keep the writes on both sides of a gap")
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
        """Raise LossNotAccepted."""
        if accept_loss or not (losses := [loss for step in steps for loss in step.losses]):
            return
        # A source's URL may have credentials, so it is not repeated.
        again = "the same command with --accept-loss" if any(map(address_prefix, self.sources)) else \
            accepting_command(self.roots, self.options(), self.sources)
        raise LossNotAccepted(f"the repair would give up {'; and '.join(losses)}", path=str(self.roots.wal_root),
                              losses=losses, advice="--from with a backup or an archive that has this data, or a "
                              f"restore; to go on without it, {again}, or accept_loss=True"
                              + f"; {KEY_HINT}" * bool(self.provider))
