# ruff: noqa: E501
"""Holds this version's public names against those of an earlier one, in api.json beside this file.

    python api_check.py             one line for what was removed, renamed, made required, moved or narrowed; then exit 1
    python api_check.py --write     note this version's names down instead

Additions are fine. Public is what README and docs/ tell people to import (IMPORTS), what the calls of those give back
(`_at_logs` and so on), every command of `kudu-storage` with its options and arguments, the servers' flags, their pages
and metrics, and the fixtures for pytest. Servers are started for that, on free ports of 127.0.0.1.

Pages and metrics need the extra `pages`, the fixtures pytest. Without them the last line says NOT CHECKED, and what;
that alone is no failure.
"""
from __future__ import annotations

import asyncio
import builtins
import enum
import importlib
import importlib.util
import inspect
import json
import re
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

API = Path(__file__).resolve().with_name("api.json")
IMPORTS: dict[str, list[str] | None] = {        # None: all of the module's __all__, or all error classes
    "kudu_storage": None,
    "kudu_storage.client": None,
    "kudu_storage.client.aio": None,
    "kudu_storage.client.client": None,         # these five are kudu-python's modules
    "kudu_storage.client.compat": ["frombytes", "tobytes"],
    "kudu_storage.client.errors": None,
    "kudu_storage.client.schema": None,
    "kudu_storage.client.util": None,
    "kudu_storage.errors": None,
    "consensus": None,
    "kudu_storage.bootstrap": ["replay"],
    "kudu_storage.fs.file_system": ["format_file_system"],
    "kudu_storage.fs.roots": ["server_roots"],
    "kudu_storage.replay": ["replay"],
    "kudu_storage.replay.comparison": ["compare_replicas"],
    "kudu_storage.row_files": ["ReadOptions", "open_rows"],
    "kudu_storage.rpc": None,
    "kudu_storage.tablet.scheduler": ["process_scheduler"],
    "kudu_storage.wal.retention": ["RetentionPolicy"],
    "kudu_storage.fs": ["Disk"],
    "kudu_storage.rpc.negotiation": ["ServerTerms"],
    "consensus.local": ["LocalCluster"],
    "consensus.master": ["Master"],
    "consensus.tserver.server": ["TabletServer"],
    "consensus.replica.replica": ["TIMING"],
    "consensus.raft": ["Change", "ChangeType", "MemberType", "Timing"],
    "consensus.tablet_copy": None,
    "consensus.transport": ["Endpoint"],
}
# Classes whose objects come from a call only, as their documentation says.
MADE_BY_CALLS = {"kudu_storage.Log", "kudu_storage.Tablet", "kudu_storage.client.SchemaAlterer",
                 "kudu_storage.client.ColumnChange", "kudu_storage.client.KuduType", "kudu_storage.rpc.Request",
                 "kudu_storage.rpc.Requests", "kudu_storage.rpc.Call", "kudu_storage.rpc.ClientConnection",
                 "kudu_storage.rpc.Agreed", "kudu_storage.client.aio.Scanner", "kudu_storage.client.aio.Table",
                 *(f"kudu_storage.client.{name}" for name in ["KuduError", "Predicate", "ScanToken", "Scanner", "Session", "Table"]),
                 *(f"kudu_storage.client.client.{name}" for name in ["Column", "Replica", "RowBatch", "Tablet", "TabletServer"])}
# Classes of which the documentation has the name only.
NAMED_ONLY = {"kudu_storage.fs.Disk", "kudu_storage.rpc.negotiation.ServerTerms", "kudu_storage.client.Predicate"}
OPERATIONS = [f"kudu_storage.client.{verb}{how}" for verb in ("Insert", "Upsert", "Update", "Delete")
              for how in ("", "Ignore")]
# What other parts of the package call, and no user does.
INTERNAL = {
    **dict.fromkeys([*OPERATIONS, "kudu_storage.client.client.WriteOperation"], "is_applied op row table"),
    "consensus.master.Master": "leader",
    "consensus.raft.Timing": "express_lane kudu_rules rest_us slow_answer_us",
    "consensus.tablet_copy.TabletCopyService": "drop_tablet",
    "consensus.tserver.server.TabletServer": "start_tablet_copy",
    "kudu_storage.Tablet.new_session()": "end has_news leader leave pending_count",
    "kudu_storage.bootstrap.replay().report": "take_log",
    "kudu_storage.client.Client": "alter_table cluster open_table run start table_from",
    "kudu_storage.client.KuduError": "code message",
    "kudu_storage.client.Partitioning": "partitions",
    "kudu_storage.client.RangePartition": "key_range",
    "kudu_storage.client.Scanner": "blocks",
    "kudu_storage.client.Session": "end",
    "kudu_storage.client.aio.Client": "cluster",
    "kudu_storage.client.aio.Scanner": "blocks",
    "kudu_storage.client.client.PartialRow": "cells values",
    "kudu_storage.client.client.TableAlterer": "put",
    "kudu_storage.client.schema": "ColumnView RefusedSchema TYPES",
    "kudu_storage.client.util": "Context Decimal getcontext",
    "kudu_storage.rpc.Credentials": "held set_server",
    "kudu_storage.rpc.ServerOptions": "call_log",
    "consensus.MemoryNetwork": "carry copy join leave names",
    "consensus.RaftReplica": "ask ask_change core_status last_op_id spool",
    "kudu_storage.Log": "bytes_from prepare_batches set_schema",
    "kudu_storage.LogCache": "check",
    "kudu_storage.Tablet.maintenance": "cache_stats clean_up close data_dirs delete_orphans deltas_of require_usable "
                                       "sizes store table_name alone apply_alteration extra_config require_outside",
    "kudu_storage.Tablet.new_insert()": "kind values",
    "kudu_storage.bootstrap.replay().tablet": "layout rows_in_memory rowsets without_later",
    "kudu_storage.client.ColumnSchema": "from_pb to_pb",
    "kudu_storage.client.KuduType": "stored",
    "kudu_storage.client.Schema": "from_pb to_pb",
    "kudu_storage.client.SchemaAlterer": "schema",
    "kudu_storage.rpc.Call": "buffers call_id dropped ends_record on_done size_bytes started tick",
    "kudu_storage.rpc.Channel": "connection",
    "kudu_storage.rpc.ClientConnection": "attach check drained forget lost open peer_text received room state",
    "kudu_storage.rpc.Method": "encoded header_tail",
    "kudu_storage.rpc.Request": "answered call_id done mark_answered received request_id_bytes size_bytes trace",
    "kudu_storage.rpc.Requests": "answered call_ids done mark_answered of one_by_one received size_bytes trace",
    "kudu_storage.rpc.Server": "adopt forget note_refusal",
}
PROTOCOLS = ["__aenter__", "__aexit__", "__aiter__", "__arrow_c_schema__", "__arrow_c_stream__", "__await__", "__bytes__",
             "__call__", "__enter__", "__exit__", "__getitem__", "__iter__", "__len__", "__next__", "__setitem__"]
# Arguments to make one of each error with, to see what it has.
SOME = {"detail": "x", "operation": "insert", "key": None, "reason": "x", "errors": (), "count": 0, "code": 1}
# Flags whose defaults may be tuned: they say how fast a server is, not what it does.
TUNED = re.compile("cache_(capacity|size)|threads|simultaneously|polling_interval|batch_size|check_interval|time_budget")
# Values other than its default that the documentation names for a flag.
TAKES = {"block_manager": "file", "log_compression_codec": "snappy zlib no_compression", "redact": "log none",
         "rpc_authentication": "disabled", "rpc_encryption": "disabled", "rpc_tls_min_protocol": "TLSv1.3",
         "server_dump_info_format": "pb", "time_source": "system system_unsync", "memory_limit_hard_bytes": "-1",
         "rpc_default_keepalive_time_ms": "-1", "webserver_port": "0", "webserver_tls_min_protocol": "TLSv1.3"}
OF_ALL = ["", "tablets", "tablet?id=TABLET", "tablet-consensus-status?id=TABLET", "log-anchors", "log-anchors?id=TABLET",
          "maintenance-manager", "memz", "rpcz", "varz", "stacks"]
PAGES = {"master": [*OF_ALL, "tables", "table?id=TABLE", "tablet-servers", "masters"], "tserver": [*OF_ALL, "scans"]}
TEXTS = {"master": ["healthz", "ipki-ca-cert", "metrics", "metrics_prometheus"],
         "tserver": ["healthz", "metrics", "metrics_prometheus"]}
LOOKS = 30                      # at most, for pages and metrics that tell of something only once it has happened
PASSING = {"failures", "ignored", "pending_config", "possible_maintenance", "running", "slow", "trouble"}   # often empty


# -- what there is -----------------------------------------------------------------------------------------------------
def describe(old: dict[str, Any] | None, *, with_servers: bool = True) -> dict[str, Any]:
    """old: what is looked for; None when it is noted down."""
    names: dict[str, Any] = {}
    seen = set()
    for module_name, wanted in IMPORTS.items():
        try:
            module = importlib.import_module(module_name)
        except ImportError:
            continue                                    # all of its names are missing, and said to be
        for name in exported(module) if wanted is None else wanted:
            if hasattr(module, name) and name not in INTERNAL.get(module_name, "").split():
                value, place = getattr(module, name), f"{module_name}.{name}"
                is_plain_class = isinstance(value, type) and not issubclass(value, BaseException)
                if place in NAMED_ONLY or (is_plain_class and old is None and value in seen):
                    names[place] = {"kind": "class"}    # a class's members are noted once
                else:
                    add(names, place, value)
                seen.add(value if is_plain_class else None)
    found: dict[str, tuple[Any, list[str] | None]] = {}
    new: dict[str, Any] = {"names": names, "commands": dict(commands()), "failures": []}

    def note(place: str, value: Any, *only: str) -> Any:
        found[place] = value, list(only) or None
        return value

    def at_a_cluster(folder: str, note: Any) -> None:
        _at_a_cluster(folder, note, old, new)

    for look in (_at_logs, _at_tablets, _at_files, *([_at_replicas, at_a_cluster] if with_servers else [])):
        try:
            with tempfile.TemporaryDirectory() as folder:
                look(folder, note)
        except Exception as error:
            new["failures"].append(f"{type(error).__name__}: {error}".replace("\n", " "))
    for place, (value, only) in found.items():
        add_members(names, place, type(value), value, only)
    if with_servers and importlib.util.find_spec("pytest"):
        new["pytest"] = of_pytest()
    return new


def exported(module: Any) -> list[str]:
    if module.__name__ == "kudu_storage.errors":
        return sorted(n for n, v in vars(module).items() if isinstance(v, type) and issubclass(v, BaseException))
    return sorted(module.__all__)


def add(names: dict[str, Any], place: str, value: Any) -> None:
    if isinstance(value, type):
        facts = names[place] = {"kind": "class"}
        if issubclass(value, BaseException):
            facts["bases"] = bases(value)
            facts["says"] = {n: getattr(value, n) for n in ("fault", "kind", "retry") if hasattr(value, n)}
            facts["has"] = attributes(value)
            facts["arguments"] = arguments(value)
            return
        if issubclass(value, enum.Enum):
            facts["members"] = {member.name: repr(member.value) for member in value}
            return
        if place not in MADE_BY_CALLS:
            facts["arguments"] = arguments(value)
        add_members(names, place, value, None, None)
    elif callable(value) and hasattr(value, "__name__"):
        names[place] = function(value)
    else:
        is_plain = isinstance(value, (str, int)) and not place.endswith("__version__")
        names[place] = {"kind": "value", "value": repr(value) if is_plain else None}


def attributes(kind: type) -> list[str]:
    """Of an error of this class."""
    needed = [p.name for p in inspect.signature(kind).parameters.values()
              if p.default is p.empty and not p.kind.name.startswith("VAR_")]
    return sorted(name for name in vars(kind(**{name: SOME.get(name) for name in needed})) if not name.startswith("_"))


def bases(kind: type) -> list[str]:
    """All classes by which an `except` catches it: built-in ones, and those of kudu_storage.errors."""
    errors = vars(importlib.import_module("kudu_storage.errors"))
    return sorted(name for name, other in {**vars(builtins), **errors}.items()
                  if isinstance(other, type) and other.__name__ == name       # no IOError beside OSError
                  and issubclass(other, BaseException) and issubclass(kind, other))


def function(value: Any) -> dict[str, Any]:
    is_coroutine = inspect.iscoroutinefunction(getattr(value, "__func__", value))
    return {"kind": "coroutine function" if is_coroutine else "function", "arguments": arguments(value)}


def arguments(value: Any) -> list[dict[str, Any]] | None:
    try:
        parameters = inspect.signature(value).parameters.values()
    except (TypeError, ValueError):
        return None
    return [{"name": p.name, "kind": p.kind.name, "default": None if p.default is p.empty else default_text(p.default),
             "type": p.annotation if isinstance(p.annotation, str) else None}
            for p in parameters if p.name != "self"]


def default_text(value: Any) -> str:
    """Without what differs from run to run."""
    return re.sub(r" at 0x[0-9a-f]+", "", repr(value))


def add_members(names: dict[str, Any], place: str, kind: type, value: Any, only: list[str] | None) -> None:
    """Of a class, or of an object that a call gave back."""
    ours: dict[str, Any] = {}
    for base in reversed(kind.__mro__):
        if base.__module__.partition(".")[0] in ("kudu_storage", "consensus"):
            ours.update(vars(base))
    found = {n for n in ours if not n.startswith("_") or n in PROTOCOLS}
    found |= {n for n in getattr(value, "__dict__", {}) if not n.startswith("_")}
    found -= set(INTERNAL.get(place, "").split())
    for name in sorted(found if only is None else found & set(only)):
        static = inspect.getattr_static(kind, name, None)
        member = getattr(kind, name, None)
        if callable(member) and not isinstance(static, property) and not hasattr(static, "__set__"):
            names[f"{place}.{name}"] = facts = function(member)
            if name in PROTOCOLS:
                del facts["arguments"]
            facts["of_the_class"] = isinstance(static, (classmethod, staticmethod))
        else:
            names[f"{place}.{name}"] = {"kind": "value", "value": None}


# What calls give back, by the call, and which names of it are public (none named: all), wherever its class may be.
def _at_logs(folder: str, note: Any) -> None:
    from kudu_storage import Log

    with Log.open(f"{folder}/log", create=True, durability="os") as log:
        token = note("kudu_storage.Log.append()", log.append(b"x")).wait(5)
        note("kudu_storage.Log.last", token.last)
        note("kudu_storage.Log.read()[]", next(iter(log.read())))
        note("kudu_storage.Log.segments()[]", log.segments()[0])
        with note("kudu_storage.Log.anchor()", log.anchor(1, "me")):
            note("kudu_storage.Log.gc()", log.gc())
            note("kudu_storage.Log.gc_plan()", log.gc_plan())


def _at_tablets(folder: str, note: Any) -> None:
    import kudu_storage.client as kudu
    from kudu_storage import Tablet
    from kudu_storage.bootstrap import replay
    from kudu_storage.tablet.scheduler import process_scheduler

    note("kudu_storage.tablet.scheduler.process_scheduler()", process_scheduler(), "memory_budget_bytes", "policy",
         "stats")
    builder = kudu.schema_builder()
    note("kudu_storage.client.ColumnSpec", builder.add_column("id").type(kudu.int64)).primary_key()
    builder.add_column("name").type(kudu.string)
    schema = note("kudu_storage.client.Schema", builder.build())
    with Tablet.create(f"{folder}/tablet", schema, durability="os") as t:
        operation = note("kudu_storage.Tablet.new_insert()", t.new_insert({"id": 1, "name": "one"}))
        with note("kudu_storage.Tablet.new_session()", t.new_session()) as session:
            session.apply(operation)
        note("kudu_storage.Tablet.scanner()", t.scanner())
        result = note("kudu_storage.Tablet.scanner().to_arrow()", t.scanner().to_arrow())
        note("kudu_storage.Tablet.apply_arrow()", t.apply_arrow(result))
        note("kudu_storage.Tablet[]", t["id"], "name", "in_list", "is_null", "is_not_null")
        note("kudu_storage.Tablet.get()", t.get(1))
        note("kudu_storage.client.ColumnSchema", t.schema.columns[0])
        alterer = note("kudu_storage.Tablet.new_table_alterer()", t.new_table_alterer(), "add_column", "alter",
                       "alter_column", "drop_column", "rename", "rename_column")
        note("kudu_storage.client.ColumnChange", alterer.alter_column("name"))
        note("kudu_storage.Tablet.maintained", t.maintained, "plans", "run")
        note("kudu_storage.Tablet.maintenance", t.maintenance)
        note("kudu_storage.client.Schema[]", t.schema[0], "comment", "equals", "mutable", "name", "nullable", "type",
             "type_attributes")
        note("kudu_storage.Tablet.hold_files()", t.hold_files("me"), "release").release()
    found = note("kudu_storage.bootstrap.replay()", replay(f"{folder}/tablet"))
    note("kudu_storage.bootstrap.replay().report", found.report)
    note("kudu_storage.bootstrap.replay().tablet", found.tablet)


def _at_files(folder: str, note: Any) -> None:
    import kudu_storage.client as kudu
    from kudu_storage.row_files import open_rows

    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).primary_key()
    Path(folder, "rows.csv").write_text("id\n1\n")
    with open_rows(f"{folder}/rows.csv", builder.build()) as rows:
        note("kudu_storage.row_files.open_rows()", rows, "__arrow_c_stream__", "__enter__", "__exit__", "close", "errors",
             "form", "progress")
        note("kudu_storage.row_files.open_rows().form", rows.form, "lines")
        note("kudu_storage.row_files.open_rows().progress", rows.progress)


def _at_replicas(folder: str, note: Any) -> None:
    asyncio.run(_at_a_group(folder, note))


async def _at_a_group(folder: str, note: Any) -> None:
    from consensus import MemoryNetwork, RaftReplica, StateMachine

    class Keeper(StateMachine):
        last: Any = None

        def apply(self, op: Any) -> int:
            self.last = op
            return 1

    network = note("consensus.MemoryNetwork", MemoryNetwork())
    keepers = {name: Keeper() for name in "ab"}
    replicas = [RaftReplica(f"{folder}/{name}", me=name, peers={"a": "127.0.0.1:1", "b": "127.0.0.1:2"}, sm=keeper,
                            transport=network.transport(name), durability="os") for name, keeper in keepers.items()]
    try:
        for replica in replicas:
            await replica.start()
        while not any(replica.is_leader for replica in replicas):
            await asyncio.sleep(0.01)
        leader = next(replica for replica in replicas if replica.is_leader)
        note("consensus.RaftReplica", leader)
        await leader.propose(b"x")
        note("consensus.StateMachine.apply(op)", keepers[leader.name].last)
        status = note("consensus.RaftReplica.status()", leader.status())
        note("consensus.RaftReplica.threadsafe", leader.threadsafe, "change_config", "close", "propose", "propose_many",
             "read_barrier", "snapshot", "step_down", "transfer_leadership", "wait_for_leader")
        other = next(replica.name for replica in replicas if replica is not leader)
        note("consensus.RaftReplica.change_config()", await leader.change_config(remove=[other], dry_run=True))
        note("consensus.RaftReplica.status().peers[]", status.peers[0])
        note("consensus.RaftReplica.status().config", status.config)
        note("consensus.RaftReplica.status().config.peers[]", status.config.peers[0])
        note("consensus.RaftReplica.transfer_leadership()", await leader.transfer_leadership(timeout=60))
    finally:
        for replica in replicas:
            await replica.close()


def _at_a_cluster(folder: str, note: Any, old: dict[str, Any] | None, new: dict[str, Any]) -> None:
    import kudu_storage.client as kudu
    from consensus.local import LocalCluster
    from kudu_storage import Tablet

    has_pages = all(map(importlib.util.find_spec, ("jinja2", "prometheus_client", "starlette", "uvicorn")))
    with LocalCluster(3, temp_root=folder, web=has_pages, flags={"log_force_fsync_all": True}) as cluster, \
            cluster.connect() as client:
        note("consensus.local.LocalCluster", cluster, "folder", "servers")
        note("consensus.local.LocalCluster.tservers[]", cluster.tservers[0], "address", "folder", "log", "name", "pid",
             "url", "uuid")
        builder = kudu.schema_builder()
        builder.add_column("id", kudu.int64, nullable=False).primary_key()
        builder.add_column("name", kudu.string, default="none")
        client.create_table("t", builder.build(), kudu.Partitioning().add_hash_partitions("id", 2), n_replicas=3)
        table = client.table("t")
        note("kudu_storage.client.Table[]", table["id"], "name", "parent", "spec")
        with Tablet.create(f"{folder}/frame", builder.build(), durability="os") as t:
            with t.new_session() as session:
                for number in range(2000):
                    session.apply(t.new_insert((number, "x" * 100)))
            note("kudu_storage.client.Table.upsert_arrow()", table.upsert_arrow(t.scanner().to_arrow()))
        note("kudu_storage.client.Table.to_arrow()", table.to_arrow(), "__arrow_c_stream__", "__len__")
        if has_pages:
            new.update(pages_and_metrics(cluster, table, old))
        new["flags"] = {"master": flags_of("master", cluster, cluster.masters[0], old),
                        "tserver": flags_of("tserver", cluster, cluster.tservers[0], old)}


def flags_of(kind: str, cluster: Any, server: Any, old: dict[str, Any] | None) -> dict[str, Any]:
    """Those that --help lists: the default, other values that are taken, and whether it can be set while the server runs."""
    from consensus.master import Master
    from consensus.tserver.server import TabletServer
    from kudu_storage.errors import KuduStorageError

    def works(call: Any, *arguments: Any, **more: Any) -> bool:
        try:
            call(*arguments, **more)
        except KuduStorageError:
            return False
        return True

    text = subprocess.run([sys.executable, "-m", "kudu_storage", kind, "run", "--help"], capture_output=True, text=True,
                          check=True).stdout
    found = {name: {"default": default} for name, default in re.findall(r"^  --(\w+)=(\S*)", text, re.MULTILINE)}
    for name, facts in found.items():
        if old is None or old["flags"][kind].get(name, {}).get("runtime"):
            facts["runtime"] = works(cluster.set_flag, server, name, facts["default"])
    for name, values in TAKES.items():      # the server is not started; a keyword that it does not know is an error
        found.setdefault(name, {})["takes"] = [
            value for value in values.split()
            if works(Master if kind == "master" else TabletServer, fs_wal_dir="nowhere", **{name: value})]
    return found


def pages_and_metrics(cluster: Any, table: Any, old: dict[str, Any] | None) -> dict[str, Any]:
    """By server and path: the status, and `section` and `section.key` of its JSON. By name: a metric's type and labels."""
    def get(url: str) -> tuple[int, str]:
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, ""

    def look(kind: str, server: Any, tablet_id: str) -> None:
        for path in PAGES[kind]:
            asked = server.url + path.replace("=TABLET", f"={tablet_id}").replace("=TABLE", f"={table.id}")
            status, text = get(f"{asked}{'&' if '?' in path else '?'}format=json")
            facts = found["pages"].setdefault(f"{kind} /{path}", {"status": max(status, get(asked)[0]), "has": []})
            has = set(facts["has"])
            for name, section in (json.loads(text) if status == 200 else {}).items():
                rows = [] if name in PASSING else section if isinstance(section, list) else [section]
                has |= {name, *(f"{name}.{key}" for row in rows for key in row)}
            facts["has"] = sorted(has)
        for path in TEXTS[kind]:
            found["pages"][f"{kind} /{path}"] = {"status": get(server.url + path)[0], "has": []}
        text = get(f"{server.url}metrics_prometheus")[1]
        for name, type_ in re.findall(r"^# TYPE (\w+) (\w+)", text, re.MULTILINE):
            samples = re.findall(rf"^{name}(?:_count)?\{{(.*)\}} ", text, re.MULTILINE)
            found["metrics"][f"{kind} {name}"] = {
                "type": type_, "labels": sorted({label for some in samples for label in re.findall(r'(\w+)="', some)})}

    found: dict[str, Any] = {"pages": {}, "metrics": {}}
    tablet_id = table.scan_token_builder().build()[0].tablet().id()
    session = table.parent.new_session("sync", timeout_ms=60_000)
    for _ in range(LOOKS if old else 8):
        leader = cluster.leader(table)
        session.apply(table.new_upsert((1, "again")))
        with table.scanner().set_batch_size_bytes(1).open():
            look("master", cluster.masters[0], "0" * 32)
            look("tserver", leader, tablet_id)
        if old and not any(compare_pages(old, found)):
            break
        for server in cluster.masters[0], leader:
            cluster.set_flag(server, "flush_threshold_mb", 0)
        time.sleep(0.3)
    return found


def of_pytest() -> list[str]:
    """Fixtures, marks and options that pytest has for the package being installed."""
    with tempfile.TemporaryDirectory() as folder:
        text = "".join(subprocess.run([sys.executable, "-m", "pytest", "-p", "no:cacheprovider", option], cwd=folder,
                                      capture_output=True, text=True).stdout
                       for option in ("--fixtures", "--markers", "--help"))
    return sorted(set(re.findall(r"^ *(kudu_\w+|@pytest\.mark\.kudu\w*|--kudu[\w-]*)", text, re.MULTILINE)))


def commands() -> Iterator[tuple[str, Any]]:
    import click

    from kudu_storage.cli.main import root

    def walk(name: str, command: Any, parent: Any) -> Iterator[tuple[str, Any]]:
        context = click.Context(command, parent=parent, info_name=name.rpartition(" ")[2])
        yield name, [parameter(p) for p in command.params]
        if isinstance(command, click.Group):
            for child in command.list_commands(context):
                yield from walk(f"{name} {child}", command.get_command(context, child), context)

    yield from walk("kudu-storage", root, None)


def parameter(p: Any) -> dict[str, Any]:
    is_argument = p.param_type_name == "argument"
    facts = {"argument": is_argument, "names": [p.name] if is_argument else sorted([*p.opts, *p.secondary_opts]),
             "required": bool(p.required), "nargs": p.nargs, "multiple": bool(getattr(p, "multiple", False)),
             "flag": bool(getattr(p, "is_flag", False)), "type": p.type.name,
             "choices": [str(c) for c in getattr(p.type, "choices", [])],
             "bounds": [getattr(p.type, "min", None), getattr(p.type, "max", None)]}
    value = p.default
    is_none = value is None or value is False or "UNSET" in repr(value).upper() or callable(value)     # by click's version
    facts["default"] = None if is_none else str(value)
    return facts


# -- what is missing ---------------------------------------------------------------------------------------------------
def compare(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    yield from (f"a program that worked fails: {failure}" for failure in new["failures"])
    for place, facts in old["names"].items():
        if place not in new["names"]:
            if new["failures"] and any(mark in place for mark in ("()", "(op)", "[]")):
                continue                                # nobody knows
            if not any(place.startswith(f"{other}.") and other not in new["names"] for other in old["names"]):
                yield f"{place}: is gone"               # of a class that is gone only the class is named
            continue
        yield from (f"{place}: {text}" for text in compare_name(facts, new["names"][place]))
    for command, parameters in old["commands"].items():
        if command not in new["commands"]:
            yield f"{command}: is gone"
        else:
            yield from (f"{command}: {text}" for text in compare_command(parameters, new["commands"][command]))
    for kind, flags in new.get("flags", {}).items():
        for name, facts in old["flags"][kind].items():
            yield from (f"{kind} run --{name}: {text}" for text in compare_flag(name, facts, flags.get(name)))
    if "pages" in new:
        yield from compare_pages(old, new)
    if "pytest" in new:
        yield from (f"pytest: {name} is gone" for name in old["pytest"] if name not in new["pytest"])


def compare_flag(name: str, old: dict[str, Any], new: dict[str, Any] | None) -> Iterator[str]:
    if new is None or ("default" in old and "default" not in new):
        yield "is gone"
        return
    if "default" in old and old["default"] != new["default"] and not TUNED.search(name):
        yield f"is {new['default']!r} by default, it was {old['default']!r}"
    if old.get("runtime") and not new.get("runtime"):
        yield "cannot be changed any more while the server runs"
    yield from (f"takes no {value} any more" for value in old.get("takes", ()) if value not in new.get("takes", ()))


def compare_pages(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    for page, was in old["pages"].items():
        now = new["pages"].get(page, {"status": None})
        if now["status"] != was["status"]:
            yield f"{page}: answers with {now['status']}, it was {was['status']}"
        else:
            yield from (f"{page}: its JSON has no {key} any more" for key in was["has"] if key not in now["has"])
    for metric, was in old["metrics"].items():
        now = new["metrics"].get(metric)
        if now is None:
            yield f"{metric}: is gone"
            continue
        if now["type"] != was["type"]:
            yield f"{metric}: is a {now['type']}, it was a {was['type']}"
        yield from (f"{metric}: has no label {label} any more" for label in was["labels"] if label not in now["labels"])


def compare_name(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    if old["kind"] != new["kind"] and not (old["kind"] == "function" and new["kind"] == "class"):
        yield f"is a {new['kind']}, it was a {old['kind']}"
        return
    if old.get("value") is not None and old["value"] != new.get("value"):
        yield f"is {new.get('value')}, it was {old['value']}"
    for base in old.get("bases", ()):
        if base not in new.get("bases", ()):
            yield f"is no {base} any more"
    if old.get("of_the_class") and not new.get("of_the_class"):
        yield "is no method of the class any more"
    yield from (f"has no {name} any more" for name in old.get("has", ()) if name not in new.get("has", ()))
    for what in ("says", "members"):
        for name, value in old.get(what, {}).items():
            if new.get(what, {}).get(name) != value:
                yield f"{name} is {new.get(what, {}).get(name)!r}, it was {value!r}"
    if old.get("arguments") is not None and new.get("arguments") is not None:
        yield from compare_arguments(old["arguments"], new["arguments"])


def compare_arguments(old: list[dict[str, Any]], new: list[dict[str, Any]]) -> Iterator[str]:
    """Whatever call the old ones took, the new ones take."""
    by_name = {a["name"]: a for a in new}
    positions = [a["name"] for a in new if a["kind"].startswith("POSITIONAL")]
    takes = {a["kind"] for a in new}
    for position, was in enumerate(a for a in old if a["kind"].startswith("POSITIONAL")):
        if position >= len(positions):
            if "VAR_POSITIONAL" not in takes:
                yield f"argument {was['name']} cannot be given by position"
        elif was["kind"] == "POSITIONAL_OR_KEYWORD" and positions[position] != was["name"] and was["name"] in by_name:
            yield f"argument {was['name']} has moved: {positions[position]} is in its place"
    for was in old:
        if was["kind"].startswith("VAR_"):
            if was["kind"] not in takes:
                yield f"takes no {'*' if was['kind'] == 'VAR_POSITIONAL' else '**'}{was['name']} any more"
            continue
        now = by_name.get(was["name"])
        if now is None:
            if was["kind"] != "POSITIONAL_ONLY" and "VAR_KEYWORD" not in takes:
                yield f"argument {was['name']} is gone"
            continue
        if was["kind"] != "POSITIONAL_ONLY" and now["kind"] == "POSITIONAL_ONLY":
            yield f"argument {was['name']} cannot be given by name"
        if was["default"] is not None and now["default"] is None:
            yield f"argument {was['name']} is required"
        elif was["default"] is not None and plain_default(was["default"]) != plain_default(now["default"]):
            yield f"argument {was['name']} is {now['default']} by default, it was {was['default']}"
        lost = accepted(was["type"]) - accepted(now["type"])
        if lost and accepted(now["type"]):
            yield f"argument {was['name']} takes no {', '.join(sorted(lost))} any more"
    names = {a["name"] for a in old}
    for now in new:
        if now["name"] not in names and now["default"] is None and not now["kind"].startswith("VAR_") \
                and not any(a["kind"] == "POSITIONAL_ONLY" for a in old):
            yield f"argument {now['name']} is new and required"


def plain_default(text: str | None) -> str | None:
    """Sizes, counts and durations may be tuned: all are one. Whatever else is a default says what a call does."""
    return "a number" if re.fullmatch(r"""-?[0-9.]+|["'][0-9]+[KMG]iB["']""", text or "") else text


def accepted(annotation: str | None) -> set[str]:
    """The plain types and literals that an annotation names; nothing where it names others, which say nothing here."""
    if annotation is None:
        return set()
    literals = set(re.findall(r"""["'][^"']*["']""", annotation)) if "Literal[" in annotation else set()
    rest = [part.strip() for part in re.sub(r"Literal\[[^]]*\]", "", annotation).split("|") if part.strip()]
    if any(part not in ("int", "str", "float", "bytes", "bool", "None", "datetime.datetime") for part in rest):
        return set()
    return {text.replace("'", '"') for text in literals} | set(rest)


def compare_command(old: list[dict[str, Any]], new: list[dict[str, Any]]) -> Iterator[str]:
    was_arguments, arguments_ = [p for p in old if p["argument"]], [p for p in new if p["argument"]]
    for position, was in enumerate(was_arguments):
        if position >= len(arguments_):
            yield f"argument {was['names'][0]} is gone"
        else:
            yield from compare_parameter(was, arguments_[position], f"argument {was['names'][0]}")
    yield from (f"argument {p['names'][0]} is new and required" for p in arguments_[len(was_arguments):] if p["required"])
    options = {name: p for p in new if not p["argument"] for name in p["names"]}
    for was in old:
        if was["argument"]:
            continue
        yield from (f"option {name} is gone" for name in was["names"] if name not in options)
        now = next((options[name] for name in was["names"] if name in options), None)
        if now is not None:
            yield from compare_parameter(was, now, f"option {was['names'][0]}")
    known = {name for p in old for name in p["names"]}
    yield from (f"option {p['names'][0]} is new and required" for p in new
                if not p["argument"] and p["required"] and not known & set(p["names"]))


def compare_parameter(old: dict[str, Any], new: dict[str, Any], what: str) -> Iterator[str]:
    if new["required"] and not old["required"]:
        yield f"{what} is required"
    if old["flag"] != new["flag"]:
        yield f"{what} {'takes no value' if new['flag'] else 'needs a value'} any more"
    if (old["nargs"] == -1 or old["multiple"]) and not (new["nargs"] == -1 or new["multiple"]):
        yield f"{what} can be given once only"
    if old["default"] != new["default"]:
        yield f"{what} is {new['default']!r} by default, it was {old['default']!r}"
    if new["choices"]:
        lost = [c for c in old["choices"] if c not in new["choices"]] if old["choices"] else ["other text"]
        yield from (f"{what} takes no {choice} any more" for choice in lost)
    for least, (was, now) in zip((True, False), zip(old["bounds"], new["bounds"], strict=False), strict=False):
        if now is not None and (was is None or (now > was if least else now < was)):
            yield f"{what} is at {'least' if least else 'most'} {now}, it was {was}"
    if new["type"] != old["type"] and new["type"] not in ("text", "choice") and old["type"].split()[0] != new["type"]:
        yield f"{what} is a {new['type']}, it was a {old['type']}"


def figures(api: dict[str, Any]) -> str:
    return (f"{len(api['names'])} names, {len(api['commands'])} commands, {sum(map(len, api['flags'].values()))} flags, "
            f"{len(api['pages'])} pages, {len(api['metrics'])} metrics")


def main() -> int:
    if sys.argv[1:] == ["--write"]:
        found = describe(None)
        failures = found.pop("failures")
        assert not failures and "pytest" in found, failures
        API.write_text(json.dumps(found, indent=1, sort_keys=True) + "\n", "utf-8")
        print(figures(found))
        return 0
    old = json.loads(API.read_text("utf-8"))
    found = describe(old)
    differences = list(compare(old, found))
    for difference in differences:
        print(difference)
    left = [what for what in ("flags", "pages", "metrics", "pytest") if what not in found]
    told = [text for text, holds in ((f"{len(differences)} differences", differences),
                                     (f"NOT CHECKED: {', '.join(left)}", left)) if holds]
    print(f"{figures(old)}: {'; '.join(told) or 'all hold'}")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
