"""Detects that a project's own package named `consensus`, a common name, shadows the one installed with this package.
"""
import os
from importlib.util import find_spec

from kudu_storage.errors import PackageShadowed


def check_consensus_is_ours() -> None:
    """Raise PackageShadowed if `import consensus` finds another package, which explains why an import has failed."""
    if (found := find_spec("consensus")) is None:
        return
    place = next(iter(found.submodule_search_locations or ()), found.origin or "")
    if not os.path.exists(os.path.join(place, "transport", "krpc.py")):
        raise PackageShadowed(
            f"{os.path.realpath(place)} shadows the package `consensus` of kudu-storage, which the servers need",
            advice="rename that package, or run the command from another directory")
