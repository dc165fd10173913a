"""The Cython code for formats and rows. It knows no peers, and holds no policy.

Each .pyx file here is an extension module, which includes the files of one or more directories beside it. Its stub
names the file that defines each class and function. A module cimports only from those before it in this list: `base`,
`wal`, `rows`, `stores`, `tablet`. The RPC protocol and Raft have a `_native` module beside their Python code.

Every read of outside bytes goes through a checked cursor (`encoding/cursor.pxd`). Functions marked `nogil` never call
Python.
"""
try:
    from kudu_storage._native.base import crc32c as _probe  # noqa: F401
except ImportError as error:  # pragma: no cover - only on a broken install
    raise ImportError(
        f"kudu_storage cannot load its native modules: {error}. In a source checkout run `pip install .` and start "
        "Python outside the checkout (or `pip install -e .` to work inside it)."
    ) from error
