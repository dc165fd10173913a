"""Compiles the simulated kernel, once for each state of its sources."""
import hashlib
import os
import shlex
import subprocess
import tempfile
from pathlib import Path

_HERE = Path(__file__).parent
_FLAGS = ["-std=gnu23", "-O2", "-g", "-Wall", "-Wno-unused-result", "-Wno-nonnull-compare",
          "-Wno-unknown-warning-option", "-U_FORTIFY_SOURCE", "-shared", "-fPIC", "-fvisibility=hidden", "-pthread"]


def preloading_environment() -> dict[str, str]:
    """The variables that make a new process load the kernel. LD_PRELOAD cannot hold a path with a space."""
    library = _library()
    directories = str(library.parent), os.environ.get("LD_LIBRARY_PATH")        # Python itself may need the latter.
    return {"LD_PRELOAD": library.name, "LD_LIBRARY_PATH": os.pathsep.join(filter(None, directories))}


def _library() -> Path:
    sources = sorted(_HERE.glob("*.[ch]"))
    digest = hashlib.sha256(b"".join(source.read_bytes() for source in sources)).hexdigest()[:16]
    target = _HERE / "__pycache__" / f"kernel-{digest}.so"
    if not target.exists():
        target.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=target.parent) as directory:       # other processes may be building it too
            output = Path(directory, target.name)
            subprocess.run([*shlex.split(os.environ.get("CC", "cc")), *_FLAGS, "-o", output,
                            *(source for source in sources if source.suffix == ".c"), "-ldl"], check=True)
            output.replace(target)
    return target
