"""Makes the iteration order of sets independent of memory addresses.

CPython hashes most objects by their address, which differs between machines and with everything that the process
allocated before. This replaces that hash in `object`, and so in all classes that are defined afterwards, and in
functions, methods and None. It must run before other modules are imported. Classes themselves keep their hash.
"""
import ctypes
import types

_POINTER_BYTES = ctypes.sizeof(ctypes.c_void_p)
_TP_HASH = 15 * _POINTER_BYTES          # in PyTypeObject
_D_WRAPPED = 6 * _POINTER_BYTES         # in PyWrapperDescrObject


def install() -> None:
    replacement = ctypes.cast(ctypes.CDLL(None).sim_hash_of_type_name, ctypes.c_void_p).value
    slot = ctypes.c_void_p.from_address(id(object) + _TP_HASH)
    wrapped = ctypes.c_void_p.from_address(id(object.__dict__["__hash__"]) + _D_WRAPPED)
    assert slot.value == wrapped.value, "this version of CPython lays out its types differently"
    slot.value = wrapped.value = replacement
    for kind in (types.FunctionType, types.MethodType, types.NoneType):
        ctypes.c_void_p.from_address(id(kind) + _TP_HASH).value = replacement
