"""Detects that a project's own package named `consensus`, a common name, shadows the one installed with this package.
"""
from importlib.util import find_spec
from pathlib import Path

from kudu_storage.errors import PackageShadowed


def check_consensus_is_ours() -> None:
    """Raise PackageShadowed now, where a lazy import from another package of that name would fail later."""
    found, ours = find_spec("consensus"), Path(__file__).resolve().parents[2] / "consensus"
    if found is not None and found.origin is not None and (theirs := Path(found.origin).resolve()).parent != ours:
        raise PackageShadowed(f"{theirs.parent if found.submodule_search_locations else theirs} shadows the package "
                              f"`consensus` of kudu-storage ({ours}), which the servers need",
                              advice="rename that package, or run the command from another directory")
