"""The Cython files that Python imports by their own names, although their package's `_extension.pyx` includes them.

`from kudu_storage._native.wal.writer import Append` leads a reader to writer.pyx, and a type checker to writer.pyi. At
run time, the importer in former_names.py makes that name an alias of the extension module.
"""
from __future__ import annotations

from typing import Final

# Package -> its included files that have a stub. tests/tidy/test_extensions.py compares this with the tree.
INCLUDED_FILES: Final = {
}
EXTENSION_OF: Final = {f"{package}.{name}": f"{package}._extension"
                       for package, names in INCLUDED_FILES.items() for name in names.split()}
