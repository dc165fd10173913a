"""Opens the directories of a stopped server for a repair command. Does blocking I/O."""
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.file_system import locked, server_instance
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.tenancy import open_tenant

# In place of a tablet's id, so that a second server or tool of this process is refused like one of another process.
SERVER: Final = "server"


@contextmanager
def stopped_server(roots: ServerRoots, *, read_only: bool) -> Iterator[BlockManager]:
    """Keep servers out of the directories, and yield their blocks. With `read_only`, no file changes.

    Raises DirectoryLocked if a server or tool has them open, BadFormat if they belong to different servers, and the
    errors of open_block_manager().
    """
    server_instance(roots)
    if read_only:
        with locked(roots), open_block_manager(roots.data_roots, read_only=True) as blocks:
            yield blocks
    else:
        with open_tenant(roots, SERVER) as tenant:
            yield tenant.blocks
