"""Detects that a project's own package named `consensus`, a common name, shadows the one installed with this package.
"""
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kudu_storage.errors import PackageShadowed


@contextmanager
def importing_consensus() -> Iterator[None]:
    """Wrap imports from `consensus`. Raises PackageShadowed if one fails because another package has that name."""
    try:
        yield
    except ImportError as error:
        found, ours = sys.modules.get("consensus"), Path(__file__).resolve().parents[2] / "consensus"
        places = [Path(place).resolve() for place in getattr(found, "__path__", ())]
        if found is None or ours in places:
            raise
        theirs = places[0] if places else getattr(found, "__file__", None)
        raise PackageShadowed(f"{theirs} shadows the package `consensus` of kudu-storage ({ours}), which the "
                              "servers and LocalCluster need",
                              advice="rename that package, or run `kudu-storage up` from another directory and connect "
                                     "to that cluster") from error
