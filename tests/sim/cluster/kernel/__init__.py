"""The simulated kernel's interface for Python. kernel.h explains the kernel, and build.py compiles it."""
import ctypes
from ctypes import c_bool, c_char_p, c_int, c_int64, c_uint32, c_uint64, c_void_p
from types import SimpleNamespace

# The result's type, then those of the arguments.
_SIGNATURES = {
    "begin": (None, c_uint64, c_uint32, c_int64),
    "digest": (c_uint64,),
    "switch_count": (c_uint64,),
    "io_call_count": (c_uint64,),
    "cpu_ns": (c_int64,),
    "notification_count": (c_uint32, c_uint32),
    "wait": (None, c_uint32, c_uint32),
    "notify": (None, c_uint32),
    "wait_for_steps": (c_int, c_int, c_int64, c_int64),
    "set_preemption": (None, c_uint32),
    "move_thread": (None, c_int),
    "leave": (c_int,),
    "reenter": (None, c_int),
    # Processes
    "prepare_fork": (c_int, c_int),
    "start_process": (None, c_int, c_int),
    "exit": (None, c_int),
    "wait_for_exit": (c_int, c_int),
    "kill": (None, c_int),
    "release_process": (None, c_int),
    "set_paused": (None, c_int, c_bool),
    "thread_count": (c_int, c_int),
    # Clocks
    "now_ns": (c_int64,),
    "skip_time": (None, c_int64),
    "set_wall_offset": (None, c_int, c_int64),
    # Hosts and the network
    "add_host": (c_int, c_char_p),
    "set_ip": (None, c_int, c_uint32),
    "boot": (None, c_int, c_int64),
    "power_off": (None, c_int),
    "set_cut": (None, c_int, c_int, c_bool),
    "set_latency": (None, c_int, c_int64),
    "blackhole_connections": (None, c_int, c_int),
    "reset_connections": (None, c_int, c_int),
    "connection_count": (c_int, c_int),
    # Disks
    "add_disk": (c_int, c_char_p),
    "free_bytes": (c_int64, c_int),
    "set_free_bytes": (None, c_int, c_int64),
    "set_sync_time": (None, c_int, c_int64),
    "set_disk_error": (None, c_int, c_int),
    "wait_for_names": (c_bool, c_int, c_int, c_int64),
    "wait_for_write": (c_bool, c_int, c_int64),
    "journal": (c_void_p, c_int),
    "journal_begin": (c_int64, c_int),
    "journal_size": (c_int64, c_int),
    "journal_thread": (c_int,),
    "restart_journal": (None, c_int),
    "disk_at": (c_int, c_char_p),
}
# These release the GIL. The others keep it, so that no other thread runs between a check and a fault.
_BLOCKING = {"wait", "wait_for_exit", "exit", "wait_for_names", "wait_for_write", "wait_for_steps"}


def _bind(name: str):
    library = (ctypes.CDLL if name in _BLOCKING else ctypes.PyDLL)(None)
    function = getattr(library, f"sim_{name}")
    function.restype, *argument_types = _SIGNATURES[name]
    function.argtypes = argument_types
    return function


def nanoseconds(seconds: float) -> int:
    return round(seconds * 1e9)


# Empty in a process into which the kernel is not preloaded.
kernel = SimpleNamespace(**{name: _bind(name) for name in _SIGNATURES if hasattr(ctypes.CDLL(None), "sim_begin")})
