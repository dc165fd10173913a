"""What upstream's test suites need: their sources, and a program named `kudu` that starts clusters."""
import os
import sys
from pathlib import Path

from support.real_kudu.oracle import HOW_TO_GET, find_kudu
from support.servers.secured import kerberos_home

import kudu_storage

# It does what a link named `kudu` to our command does, with this engine and this copy of the package.
TOOL = """#!{python} -P
import os, sys
os.environ.update({environment!r})
sys.path.insert(0, os.environ["PYTHONPATH"])
if sys.argv[1:3] == ["test", "mini_cluster"]:
    sys.argv.append("--engine={engine}")
from kudu_storage.cli.main import main
main()
"""


def sources(directory: str) -> Path:
    """This directory of the checkout that KUDU_SRC names."""
    checkout = os.environ.get("KUDU_SRC")
    if not checkout:
        sys.exit(f"KUDU_SRC is not set: a checkout of Kudu, whose {directory} will be run")
    if not Path(checkout, directory).is_dir():
        sys.exit(f"KUDU_SRC is {checkout}, where {directory} is missing")
    return Path(checkout, directory).resolve()


def write_kudu_tool(home: Path, engine: str) -> Path:
    """Write `bin/kudu`, whose `test mini_cluster` is ours and starts servers of this engine. Returns `bin`."""
    environment = {"PYTHONPATH": Path(kudu_storage.__file__).parents[1], "PYTHONSAFEPATH": "1",     # not the checkout
                   "KRB5_DIR": kerberos_home()}
    if engine == "real":
        environment["KUDU_BIN_DIR"] = (find_kudu() or sys.exit(f"the real Kudu is not here: {HOW_TO_GET}")).home
    tool = home / "bin" / "kudu"
    tool.parent.mkdir()
    tool.write_text(TOOL.format(python=sys.executable, engine=engine,
                                environment={name: str(value) for name, value in environment.items()}))
    tool.chmod(0o755)
    return tool.parent
