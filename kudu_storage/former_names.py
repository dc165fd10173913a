"""The names that modules had in earlier releases. Imports, pickles and logging configurations keep working with them.

A former name and the current one are the same module object, so there is one of each class. Type checkers do not
run this code; the former paths that were documented have stubs for them.
"""
from __future__ import annotations

import importlib
import sys
from importlib.machinery import ModuleSpec
from typing import TYPE_CHECKING, Final

from kudu_storage.included_files import EXTENSION_OF

if TYPE_CHECKING:
    from types import ModuleType


def _moved(source: str, target: str, names: str) -> dict[str, str]:
    return {f"{source}.{name}": f"{target}.{name}" for name in names.split()}


# Former name -> current name. A package's entry covers its modules, unless they have their own. Of two former names
# of one module, the last one names its logger.
CURRENT_NAMES: Final = {
    **_moved("consensus", "kudu_servers", "local master pages security tablet_copy tablet_manager tserver"),
    "consensus.server": "kudu_servers.base",
    "consensus.server._event_loop": "kudu_storage.rpc.core.loop_base",
    "consensus.server.base": "kudu_servers.base.server",
    "consensus.tablet": "kudu_servers.tablet_replica",
    "consensus.tablet.apply_pool": "kudu_storage.background.loop_pool",
    "kudu_servers.tablet_replica.log_caches": "kudu_storage._native.wal._extension",
    "consensus.tablet.log_caches": "kudu_storage._native.wal._extension",
    "consensus.local.command": "kudu_servers.commands.local_cluster",
    "consensus.master.command": "kudu_servers.commands.master",
    "consensus.master.rebuild_command": "kudu_servers.commands.unsafe_rebuild",
    "consensus.replica.command": "kudu_servers.commands.raft_trail",
    "consensus.server.command": "kudu_servers.commands.server",
    "consensus.tablet_copy.command": "kudu_servers.commands.tablet_copy",
    "consensus.tablet_manager.cmeta_command": "kudu_servers.commands.cmeta",
    "consensus.tablet_manager.command": "kudu_servers.commands.delete_replica",
    "consensus.tserver.command": "kudu_servers.commands.tserver",
    **_moved("consensus.replica", "consensus.member",
             "_driver _log_port _member admin catch_up clock driver failures log_marks log_port member metadata ports "
             "reads rounds waiters"),
    "consensus.member.tombstone": "kudu_servers.tablet_manager.tombstone",
    "consensus.replica.tombstone": "kudu_servers.tablet_manager.tombstone",
    "consensus.replica.tls": "kudu_storage.rpc.certificate_files",
    "consensus.transport.vitals": "kudu_servers.base.vitals_wire",
    **_moved("kudu_storage.common", "kudu_storage.schema",
             "arrow_types cell_text column_view frames keys partial_row partition plain_values raw_cells row_codec "
             "row_values schema types user_types"),
    "kudu_storage.common.schema_alterer": "kudu_storage.schema.alterer",
    "kudu_storage.common.schema_builder": "kudu_storage.schema.builder",
    "kudu_storage.common.schema_rules": "kudu_storage.schema.rules",
    **_moved("kudu_storage.common", "kudu_storage.process",
             "extras own_process process_end shadowing tracebacks weak_members"),
    "kudu_storage.common.process_lock": "kudu_storage.process.forks",
    "kudu_storage.backup.remote": "kudu_storage.fs.object_stores.paths",
    "kudu_storage.bootstrap": "kudu_storage.replay",
    "kudu_storage.cfile": "kudu_storage.tablet.cfile",
    "kudu_storage.changes.stream": "kudu_storage.changes.iterator",
    "kudu_storage.client.administration": "kudu_storage.admin",
    "kudu_storage.client.event_loop": "kudu_storage.rpc.event_loop",
    "kudu_storage.client.frame_schema": "kudu_storage.table.schemas",
    "kudu_storage.embedded_tablet": "kudu_storage.embedded",
    **_moved("kudu_storage.embedded_tablet", "kudu_storage.embedded.backends",
             "change_stream layout openable overdue recovery view which_tablet"),
    "kudu_storage.embedded_tablet.logged_failures": "kudu_storage.embedded.shared.logged_failures",
    "kudu_storage.embedded_tablet.read_api": "kudu_storage.embedded.backends.reading",
    "kudu_storage.embedded_tablet.tablet_log": "kudu_storage.embedded.backends.log_sink",
    "kudu_storage.embedded.shared.tablet": "kudu_storage.embedded.tablet",
    "kudu_storage.shared.tablet": "kudu_storage.embedded.tablet",
    "kudu_storage.shared": "kudu_storage.embedded.shared",
    "kudu_storage.tablet_copy_files": "kudu_storage.local_replica.copy",
    "kudu_storage.copies": "kudu_storage.local_replica.copy",
    "kudu_storage.tablet_lifecycle": "kudu_storage.local_replica.lifecycle",
    "kudu_storage.lifecycle": "kudu_storage.local_replica.lifecycle",
    "kudu_storage.tablet_replica_files": "kudu_storage.local_replica.replicated",
    "kudu_storage.replicated": "kudu_storage.local_replica.replicated",
    "kudu_storage.rebalancing": "kudu_storage.admin.rebalancing",
    "kudu_storage.tablet.output": "kudu_storage.cli.row_output",
    "kudu_storage.tablet.replayed": "kudu_storage.replay.replayed_tablet",
    "kudu_storage.tablet.row_differences": "kudu_storage.replay.row_differences",
    "kudu_storage.tablet.rowset_dump": "kudu_storage.cli.rowset_dump",
    "kudu_storage.tablet.scans.scan_position": "kudu_storage.table.scan_position",
    "kudu_storage.wal.shared.log": "kudu_storage.wal.log",
}
_FORMER_NAMES: Final = {current: former for former, current in CURRENT_NAMES.items()}


def logger_name(module: str) -> str:
    """Return the name of a moved module's logger. It stays as it was released, because users configure it by name."""
    return _translated(module, _FORMER_NAMES) or module


def keeps_former_module[Class: type](cls: Class) -> Class:
    """Decorate a public class that has moved. Its `__module__`, and so its repr and its pickles, stay as released."""
    cls.__module__ = _translated(cls.__module__, _FORMER_NAMES) or cls.__module__
    importlib.import_module(cls.__module__)     # inspect and typing look the name up in sys.modules.
    return cls


def keep_importable(package: str) -> None:
    """Let the former modules and the included Cython files of a top-level package be imported.

    Each package calls this for itself, so a project that has its own package named `consensus` is left alone.
    """
    _Importer.packages.add(package)
    if _Importer not in sys.meta_path:
        # It must precede the path finder, which would load a moved package's files a second time under the former name.
        sys.meta_path.insert(0, _Importer)


def _translated(name: str, names: dict[str, str]) -> str | None:
    prefix = name
    while prefix and prefix not in names:
        prefix = prefix.rpartition(".")[0]
    return names[prefix] + name.removeprefix(prefix) if prefix else None


class _Importer:
    """A finder and loader that puts a module into `sys.modules` under a former name, or that of an included file."""

    packages: Final[set[str]] = set()

    @classmethod
    def find_spec(cls, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name in EXTENSION_OF:
            return ModuleSpec(name, cls, loader_state=EXTENSION_OF[name])  # type: ignore[arg-type]
        if name.partition(".")[0] not in cls.packages or (current := _translated(name, CURRENT_NAMES)) is None:
            return None
        from importlib.util import find_spec

        return find_spec(current) and ModuleSpec(name, cls, loader_state=current)  # type: ignore[arg-type]

    @staticmethod
    def create_module(spec: ModuleSpec) -> None:
        return None

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        assert module.__spec__ is not None
        current = sys.modules[module.__name__] = importlib.import_module(module.__spec__.loader_state)
        # A thread that began the same import meanwhile gets the placeholder that it found in sys.modules.
        vars(module)["__getattr__"] = lambda name: getattr(current, name)
