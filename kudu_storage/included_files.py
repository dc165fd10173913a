"""The Cython files that Python imports by their own names, although their package's `_extension.pyx` includes them.

`from kudu_storage._native.wal.writer import Append` leads a reader to writer.pyx, and a type checker to writer.pyi. At
run time, the importer below makes that name an alias of the extension module.
"""
import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

# Package -> its included files that have a stub. tests/tidy/test_extensions.py compares this with the tree.
INCLUDED_FILES: Final = {
    "consensus.member": "_driver _log_port _member clock log_marks rounds",
    "consensus.replica": "_state_machine request_table",
    "kudu_servers.tablet_replica": "_clean_time _machine _proposer",
    "kudu_storage._native.applying":
        "applier commit_writer decisions judge keys_ahead log_follower logged_writes new_writes proposals targets "
        "write_results",
    "kudu_storage._native.base":
        "arena awaited buffer_pool build_info cipher crc32c disk follow_ups guarded_block heap in_place "
        "inheriting_disk lock_file payload step_lock thread_pool timer_wheel uninterrupted",
    "kudu_storage._native.cfile":
        "binary_block bitshuffle block_cache block_sink bloom cursor reader rle writer zone_map",
    "kudu_storage._native.columns":
        "arrow arrow_fields arrow_numbers best_rows block equal_rows filter generated kudu_buffer kudu_columnar "
        "kudu_rowwise kudu_text merge picked_rows predicates row_checksum row_hash text",
    "kudu_storage._native.deltas": "apply change_list changed_rows drained_cells memstore row_history scan",
    "kudu_storage._native.encoding": "codec fields numbers reals",
    "kudu_storage._native.memrowset": "earlier_keys memrowset row_scan",
    "kudu_storage._native.messages": "consensus_fields consensus_ops",
    "kudu_storage._native.rewrites": "base_rows column_fold memrowset_flush rowset_merge rowset_sink",
    "kudu_storage._native.row_files": "cells csv_rows json_rows moments numerals strings text_rows",
    "kudu_storage._native.rows":
        "arrow_rows client_schemas containers decoded_row gatherer key_encoder key_intervals layout mvcc request "
        "router wanted_keys",
    "kudu_storage._native.scans":
        "bloom_reader candidates held_memory point_reader point_rows row_changes rowset selection short_requests",
    "kudu_storage._native.testing": "line_interrupts recording_disk",
    "kudu_storage._native.wal":
        "batch cache entries entry extent futures huge_pages log_caches lookup manifest named_stores operations page "
        "replaced segment shared_writer store_anchors summary truncations writer",
    "kudu_storage.local_replica.replicated": "_admission _log_applier",
    "kudu_storage.replay.log": "_replayer _tally _window rules",
    "kudu_storage.rpc.core": "inbound_call loop_base outbound_call stream",
}
EXTENSION_OF: Final = {f"{package}.{name}": f"{package}._extension"
                       for package, names in INCLUDED_FILES.items() for name in names.split()}


class Importer:
    """A finder and loader that puts an extension module into `sys.modules` under the name of an included file."""

    @classmethod
    def find_spec(cls, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, cls) if name in EXTENSION_OF else None  # type: ignore[arg-type]

    @staticmethod
    def create_module(spec: ModuleSpec) -> None:
        return None

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        current = sys.modules[module.__name__] = importlib.import_module(EXTENSION_OF[module.__name__])
        # A thread that began the same import meanwhile gets the placeholder that it found in sys.modules.
        vars(module)["__getattr__"] = lambda name: getattr(current, name)
