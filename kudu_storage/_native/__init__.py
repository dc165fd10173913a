"""The Cython code for formats and rows. It knows neither tablets nor peers, and holds no policy.

Native code that does know them, such as Raft's fast path, lies beside its Python code. The packages here form six
layers (docs/architecture.md): each is one extension module, `_extension.pyx`, which includes the package's files and
cimports from lower layers. Every read of outside bytes goes through a checked cursor (`encoding/cursor.pxd`).
Functions marked `nogil` never call Python.
"""
try:
    from kudu_storage._native.base import crc32c as _probe  # noqa: F401
except ImportError as error:  # pragma: no cover - only on a broken install
    raise ImportError(
        f"kudu_storage cannot load its native modules: {error}. In a source checkout run `pip install .` and start "
        "Python outside the checkout (or `pip install -e .` to work inside it)."
    ) from error
