"""Recognizes the directory of a node, which has the roots of a master and of a tablet server. Read-only."""
from pathlib import Path

from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.layout import INSTANCE, NODE_MASTER, NODE_TSERVER
from kudu_storage.fs.files.presence import exists


def node_roots(directory: Path) -> list[Path]:
    """Return the roots that a node has in this directory, or none if it is not a node's.

    A root of its own is no node's directory, whatever else its user keeps in it. Raises as check_not_being_adopted().
    """
    check_not_being_adopted(directory)
    roots = [directory / name for name in (NODE_MASTER, NODE_TSERVER)]
    return [] if exists(directory / INSTANCE) else [root for root in roots if exists(root / INSTANCE)]


def check_not_being_adopted(directory: Path) -> None:
    """Raise InvalidArgument if the files of tablets have begun to move into a node's root."""
    if exists(kinds.ADOPTION.path(directory)):
        raise InvalidArgument("the conversion of this tablet into a node is in progress, or was interrupted",
                              path=str(directory), advice="Node.from_tablet(), which finishes it")
