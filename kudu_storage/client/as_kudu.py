"""Lets programs that `import kudu` use this package unchanged."""
import importlib
import sys
import types
from typing import Final

from kudu_storage.schema import row_values

_MODULES: Final = ("client", "compat", "errors", "schema", "util", "version")
# Constants are words in kudu_storage.client, and these numbers in kudu-python.
_NUMBERS: Final = {
    "FLUSH_AUTO_SYNC": 0, "FLUSH_AUTO_BACKGROUND": 1, "FLUSH_MANUAL": 2,
    "READ_LATEST": 0, "READ_AT_SNAPSHOT": 1, "READ_YOUR_WRITES": 2,
    "LEADER_ONLY": 0, "CLOSEST_REPLICA": 1, "FIRST_REPLICA": 2,
    "COMPRESSION_DEFAULT": 0, "COMPRESSION_NONE": 1, "COMPRESSION_SNAPPY": 2, "COMPRESSION_LZ4": 3,
    "COMPRESSION_ZLIB": 4,
    "ENCODING_AUTO": 0, "ENCODING_PLAIN": 1, "ENCODING_PREFIX": 2, "ENCODING_RLE": 4, "ENCODING_DICT": 5,
    "ENCODING_BIT_SHUFFLE": 6,
}


def install(client: types.ModuleType) -> types.ModuleType:
    """Register a copy of the client's package, and of its public modules, under the name `kudu`."""
    kudu = types.ModuleType("kudu", client.__doc__)
    kudu.__path__ = []
    vars(kudu).update({name: getattr(client, name) for name in client.__all__}, **_NUMBERS)
    sys.modules["kudu"] = kudu
    for name in _MODULES:
        sys.modules[f"kudu.{name}"] = module = _with_numbers(importlib.import_module(f"kudu_storage.client.{name}"))
        setattr(kudu, name, module)
    row_values.is_installed_as_kudu = True
    return kudu


def _with_numbers(module: types.ModuleType) -> types.ModuleType:
    found = types.ModuleType(f"kudu.{module.__name__.rpartition('.')[2]}", module.__doc__)
    vars(found).update({name: value for name, value in vars(module).items() if not name.startswith("__")})
    vars(found).update({name: number for name, number in _NUMBERS.items() if name in vars(module)})
    return found
