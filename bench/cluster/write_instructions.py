"""The instructions that a tablet server executes for one write, counted with Valgrind's callgrind.

    python bench cluster.write_instructions [--python OTHER/bin/python] [--writes 1000] [--rows 1]

The counts of native modules repeat to the instruction. Those of the interpreter and libc include the server's timers,
so they grow when the machine is busy.
"""
import argparse
import asyncio
import json
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from support.servers.tablet_calls import Caller

WARM_UP_WRITES = 100


async def write(server: subprocess.Popen, info: dict, writes: int, rows: int) -> None:
    address = info["bound_rpc_addresses"][0]
    caller = Caller(f"{address['host']}:{address['port']}", info["node_instance"]["permanent_uuid"])
    await caller.create(1)
    for number in range(WARM_UP_WRITES + writes):
        if number == WARM_UP_WRITES:
            subprocess.run(["callgrind_control", "--instr=on", str(server.pid)], check=True, capture_output=True)
        await caller.write(1, range(number * rows, (number + 1) * rows))
    subprocess.run(["callgrind_control", "--dump", str(server.pid)], check=True, capture_output=True)
    await caller.channel.close()


def measure(python: str, directory: Path, writes: int, rows: int) -> Counter[str]:
    info = directory / "info.json"
    server = subprocess.Popen(
        ["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--callgrind-out-file=counts", python, "-B",
         "-m", "kudu_storage", "tserver", "run", "--fs_wal_dir=wal", "--tserver_master_addrs=",
         "--rpc_bind_addresses=127.0.0.1:0", "--webserver_enabled=false", "--enable_maintenance_manager=false",
         "--log_force_fsync_all=false", f"--server_dump_info_path={info}"], cwd=directory)
    try:
        while not info.exists():
            if server.poll() is not None:
                sys.exit("the server has exited")
            time.sleep(0.2)
        asyncio.run(write(server, json.loads(info.read_text()), writes, rows))
    finally:
        server.kill()
        server.wait()
    return by_library((directory / "counts.1").read_text())


def by_library(profile: str) -> Counter[str]:
    """Sum a callgrind profile by shared object. The line after `calls=` repeats the cost of a callee."""
    names, counts, library, previous = {}, Counter(), "", ""
    for line in profile.splitlines():
        if found := re.match(r"(c?ob)=\((\d+)\)(?: (.*))?", line):
            if found[3]:
                names[found[2]] = Path(found[3]).name.partition(".")[0]
            if found[1] == "ob":
                library = names[found[2]]
        elif (found := re.match(r"[\d+*-]\S* (\d+)", line)) and not previous.startswith("calls="):
            counts[library] += int(found[1])
        previous = line
    return counts


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--python", default=sys.executable, help="the interpreter that runs the server")
    parser.add_argument("--writes", type=int, default=1000)
    parser.add_argument("--rows", type=int, default=1, help="rows in each write")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        measured = measure(given.python, Path(temporary), given.writes, given.rows)
    for name, count in [("instructions per write", measured.total()), *measured.most_common()]:
        if count >= given.writes:
            print(f"{count / given.writes:10,.0f}  {name}")
