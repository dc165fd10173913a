# ruff: noqa: E501
"""Compares this version's public interface with that of version 0.4.0, which api.json beside this file records.

    python api_check.py             print a line for each thing that was removed, renamed, made required or narrowed
    python api_check.py --write     record this version's interface instead

The exit code is 1 if there is a difference. Additions are fine. The rules, and most of the code, are those of the checks
for 0.2.0 and 0.3.0. This file extends their tables, and adds what they do not look at: the package kudu_servers,
consumers, transactions and a replica's own pages. To save a second cluster, it leaves out what 0.4.0 has not changed
and the check for 0.3.0 compares: the objects of change streams and lookups, the metrics under Kudu's names, and the fixtures.

Servers are started on free ports of 127.0.0.1. Pages and metrics need the extra `pages`. Without it the last line says
NOT CHECKED; that alone is no failure.
"""
from __future__ import annotations

import asyncio
import inspect
import json
import re
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
API = HERE / "api.json"
PACKAGES = ("consensus", "kudu_servers", "kudu_storage")


def load(path: Path) -> Any:
    """Run a Python file as a module. Unlike an import, this writes no bytecode into its directory."""
    module = type(sys)(f"earlier_{path.stem}")
    module.__file__ = str(path)
    exec(compile(path.read_bytes(), str(path), "exec"), vars(module))
    return module


previous = load(HERE.parent / "0.3.0" / "api_check.py")      # the check for 0.3.0
earlier = previous.earlier                                      # the check for 0.2.0
earlier.IMPORTS.update({
    "kudu_servers": None,
    "kudu_servers.local": None,
    "kudu_servers.master": ["Master"],
    "kudu_servers.tablet_copy": None,
    "kudu_servers.tserver.server": ["TabletServer"],
    "kudu_storage.keys": None,
    "kudu_storage.replay": ["Replay", "replay"],
    "kudu_storage.row_files": ["ReadOptions", "RowsFromFile", "open_rows"],
})
earlier.MADE_BY_CALLS.update({"consensus.ReplicaClient", "kudu_storage.client.aio.AtomicBatch", "kudu_storage.replay.Replay",
                              "kudu_storage.row_files.RowsFromFile"})
earlier.NAMED_ONLY.update({"kudu_servers.local.LocalServer", "kudu_storage.replay.Replay", "kudu_storage.row_files.RowsFromFile"})
# Members that are new or changed in 0.4.0, and that only other parts of the package call.
for owner, members in {
    "consensus.Master": "has_bootstrapped",
    "consensus.MemoryNetwork": "read_index",
    "consensus.TabletServer": "has_bootstrapped",
    "consensus.Tls": "check_member refresh",
    "consensus.tablet_copy.Throttler": "chunk_bytes take",
    "kudu_storage.Tablet.maintenance": "flush_deltas set_history_seconds work_bytes work_sizes",
    "kudu_storage.bootstrap.replay().report": "ends_before_at notes origin_timestamp pending_note time_note transactions_note",
    "kudu_storage.errors": "SnapshotIncomplete",
    "kudu_storage.rpc.Credentials": "set_mutual",
    "kudu_storage.rpc.Server": "keep_port_from_children",
}.items():
    earlier.INTERNAL[owner] = f"{earlier.INTERNAL.get(owner, '')} {members}"
earlier.TAKES["encryption_key_length"] = "192 256"
for paths in earlier.TEXTS.values():
    paths.append("readyz")
is_recording = False


# -- what there is -----------------------------------------------------------------------------------------------------
def add_members(names: dict[str, Any], place: str, kind: type, value: Any, only: list[str] | None) -> None:
    """Replace that of 0.2.0, which knows no classes of kudu_servers. Names that dir() hides are not recorded."""
    found = {name for base in kind.__mro__ if base.__module__.partition(".")[0] in PACKAGES for name in vars(base)}
    found = {name for name in found | set(getattr(value, "__dict__", ())) if name[0] != "_" or name in earlier.PROTOCOLS}
    if is_recording:
        found -= {name for base in kind.__mro__ for name in vars(base).get("_unlisted", ())}
        found -= set(earlier.INTERNAL.get(place, "").split())
    for name in sorted(found if only is None else found & set(only)):
        static, member = inspect.getattr_static(kind, name, None), getattr(kind, name, None)
        if callable(member) and not isinstance(static, property) and not hasattr(static, "__set__"):
            names[f"{place}.{name}"] = facts = earlier.function(member)
            if name in earlier.PROTOCOLS:
                del facts["arguments"]
            facts["of_the_class"] = isinstance(static, (classmethod, staticmethod))
        else:
            names[f"{place}.{name}"] = {"kind": "value", "value": None}


def flags_of(kind: str, cluster: Any, server: Any, old: dict[str, Any] | None, plain: Any = earlier.flags_of) -> dict[str, Any]:
    """Also note how each flag changes at run time, for which the check for 0.3.0 has a cluster of its own."""
    flags = plain(kind, cluster, server, old)
    previous.add_run_time(cluster, server, flags)
    return flags


earlier.add_members, earlier.flags_of, earlier.of_pytest = add_members, flags_of, list
previous.at_a_cluster = lambda *_: None


def describe(old: dict[str, Any] | None, *, with_servers: bool = True) -> dict[str, Any]:
    """Describe this version. `old` is the description to look for, or None when it is being recorded."""
    global is_recording
    is_recording = old is None
    new = {**previous.describe(old, with_servers=with_servers), "keys": {}}
    new.pop("pytest", None)

    def note(place: str, value: Any, *only: str) -> Any:
        add_members(new["names"], place, type(value), value, list(only) or None)
        return value

    for look in (at_a_log, at_a_tablet, at_a_replica) if with_servers else (at_a_log, at_a_tablet):
        try:
            with tempfile.TemporaryDirectory() as folder:
                look(folder, note, new["keys"])
        except Exception as error:
            new["failures"].append(f"{type(error).__name__}: {error}".replace("\n", " "))
    return new


def at_a_log(folder: str, note: Any, keys: dict[str, list[str]]) -> None:
    from kudu_storage import Log

    with Log.open(f"{folder}/log", create=True, durability="os") as log:
        log.append(b"x").wait(60)
        note("kudu_storage.Log.payload_blocks()[]", next(iter(log.payload_blocks())))
        note("kudu_storage.Log.consumer()", log.consumer("reader")).close()
        note("kudu_storage.Log.consumers()[]", log.consumers()["reader"])
        keys["Log.stats()['consumers'][]"] = sorted(log.stats()["consumers"]["reader"])


def at_a_tablet(folder: str, note: Any, keys: dict[str, list[str]]) -> None:
    import kudu_storage.client as kudu
    from kudu_storage import Tablet

    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).primary_key()
    builder.add_column("seen", kudu.unixtime_micros)
    with Tablet.open(f"{folder}/tablet", create=builder.build(), durability="os", ttl=("seen", "30d")) as tablet:
        note("kudu_storage.Tablet.new_table_alterer()", tablet.new_table_alterer(), "set_version_column")
        with note("kudu_storage.Tablet.transaction()", tablet.transaction()) as transaction:
            note("kudu_storage.Tablet.transaction().scan()", transaction.scan(), "__arrow_c_stream__", "__len__", "as_tuples")
        keys["Tablet.stats()['ttl']"] = sorted(tablet.stats()["ttl"])


def at_a_replica(folder: str, note: Any, keys: dict[str, list[str]]) -> None:
    """Note the keys of its /status, and the name and labels of each sample of its /metrics."""
    import consensus

    class Machine(consensus.StateMachine):
        def apply(self, op: Any) -> None:
            pass

    async def page(replica: Any, path: str) -> str:
        async def send(message: dict[str, Any]) -> None:
            body.append(message.get("body", b""))

        body: list[bytes] = []
        await consensus.asgi_app(replica)({"type": "http", "method": "GET", "path": path, "headers": []}, None, send)
        return b"".join(body).decode()

    async def run() -> None:
        network, peers = consensus.MemoryNetwork(), {"a": "127.0.0.1:1", "b": "127.0.0.1:2"}
        replicas = {name: consensus.RaftReplica(f"{folder}/{name}", me=name, peers=peers, sm=Machine(), durability="os",
                                                transport=network.transport(name)) for name in peers}
        async with replicas["a"], replicas["b"]:
            leader = replicas[await replicas["a"].wait_for_leader(timeout=60)]
            await leader.propose(b"x", timeout=60)
            note("consensus.RaftReplica.threadsafe", leader.threadsafe, "query", "ready")
            status = json.loads(await page(leader, "/status"))
            keys["a replica's /status"] = sorted([*status, *(f"config.{key}" for key in status["config"]),
                                                  *(f"peers[].{key}" for key in status["peers"][0])])
            keys["a replica's /metrics"] = sorted({
                f"{name}{{{label}}}" for name, labels in re.findall(r"^(\w+)\{(.*)\} ", await page(leader, "/metrics"), re.MULTILINE)
                for label in re.findall(r'(\w+)="', labels)})

    asyncio.run(run())


# -- what is missing ---------------------------------------------------------------------------------------------------
def compare(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    yield from previous.compare(old, new)
    for place, keys in new["keys"].items():
        yield from (f"{place}: has no {key} any more" for key in old["keys"][place] if key not in keys)


def figures(api: dict[str, Any]) -> str:
    return f"{earlier.figures(api)}, {len(api['alerts'])} alerts"


def only_new(api: dict[str, Any]) -> dict[str, Any]:
    """Leave out the names and commands that the check for 0.3.0 compares in the same form."""
    before = json.loads(previous.API.read_text("utf-8"))
    return api | {part: {name: facts for name, facts in api[part].items() if before[part].get(name) != facts}
                  for part in ("names", "commands")}


def text_of(api: dict[str, Any]) -> str:
    """Return JSON with one line for each name, command, page and metric."""
    def section(value: Any) -> str:
        if not isinstance(value, dict):
            return json.dumps(value)
        return "{\n" + ",\n".join(f"  {json.dumps(key)}: {json.dumps(value[key], sort_keys=True)}" for key in sorted(value)) + "\n }"

    return "{\n" + ",\n".join(f" {json.dumps(name)}: {section(api[name])}" for name in sorted(api)) + "\n}\n"


def main() -> int:
    if sys.argv[1:] == ["--write"]:
        found = describe(None)
        failures = found.pop("failures")
        assert not failures and "pages" in found, failures
        API.write_text(text_of(only_new(found)), "utf-8")
        print(figures(found))
        return 0
    old = json.loads(API.read_text("utf-8"))
    found = describe(old)
    differences = list(compare(old, found))
    for difference in differences:
        print(difference)
    left = [what for what in ("flags", "pages", "metrics") if what not in found]
    told = [text for text, holds in ((f"{len(differences)} differences", differences),
                                     (f"NOT CHECKED: {', '.join(left)}", left)) if holds]
    print(f"{figures(old)}: {'; '.join(told) or 'all hold'}")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
