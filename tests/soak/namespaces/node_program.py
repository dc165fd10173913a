"""The program of the soak's nodes. Its arguments are a directory, and the other arguments of Node.open() as JSON.

Beside serving the soak's clients, it keeps writing one row through its own node, and reading it in both ways.
"""
import gc
import itertools
import json
import logging
import signal
import sys
import time

from kudu_servers import Node
from kudu_storage import schema_of

TABLE = "pulse"
_SCHEMA = schema_of({"node": "string key", "written_ns": "int64"})


def _write_and_read(node: Node) -> None:
    """The version column keeps a write that has timed out from replacing a later one."""
    table = node.table(TABLE, create=_SCHEMA, version_column="written_ns")
    name = node.name
    for consistency in itertools.cycle(("local", "linearizable")):
        written = name, time.time_ns()
        try:
            table.upsert(written)
            found = table.get(name, consistency=consistency)
        except TimeoutError as error:
            logging.warning("a call of the program has timed out: %s", error)
        else:
            assert found == written, f"a {consistency} lookup finds {found} after {written} was acknowledged"
        time.sleep(0.5)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(levelname).1s %(asctime)s %(module)s] %(message)s")
    # As in a server's own process. Otherwise deleted replicas wait so long to be collected that they look like a leak.
    gc.set_threshold(5000, 2, 2)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with Node.open(sys.argv[1], **json.loads(sys.argv[2])) as opened:
        _write_and_read(opened)
