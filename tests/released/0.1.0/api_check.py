# ruff: noqa: E501
"""Holds this version's public names against those of an earlier one, in api.json beside this file.

    python api_check.py             one line for what was removed, renamed, made required, moved or narrowed; then exit 1
    python api_check.py --write     note this version's names down instead

Additions are fine. Public is what README and docs/ tell people to import (IMPORTS), what the calls of those give back
(`_at_logs` and so on), and every command of `kudu-storage` with its options and arguments.
"""
from __future__ import annotations

import asyncio
import builtins
import enum
import importlib
import inspect
import json
import re
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

API = Path(__file__).resolve().with_name("api.json")
IMPORTS: dict[str, list[str] | None] = {        # None: all of the module's __all__, or all error classes
    "kudu_storage": None,
    "kudu_storage.client": None,
    "kudu_storage.errors": None,
    "consensus": None,
    "kudu_storage.bootstrap": ["replay"],
    "kudu_storage.fs.roots": ["server_roots"],
    "kudu_storage.rpc": None,
    "kudu_storage.tablet.scheduler": ["process_scheduler"],
    "kudu_storage.wal.retention": ["RetentionPolicy"],
    "consensus.raft": ["Change", "ChangeType", "MemberType", "Timing"],
    "consensus.tablet_copy": None,
    "consensus.transport": ["Endpoint"],
}
# Classes whose objects come from a call only, as their documentation says.
MADE_BY_CALLS = {"kudu_storage.Log", "kudu_storage.Tablet", "kudu_storage.client.SchemaAlterer",
                 "kudu_storage.client.ColumnChange", "kudu_storage.client.KuduType", "kudu_storage.rpc.Request",
                 "kudu_storage.rpc.Requests", "kudu_storage.rpc.Call", "kudu_storage.rpc.ClientConnection"}
# What other parts of the package call, and no user does.
INTERNAL = {
    "consensus.MemoryNetwork": "carry copy join leave names",
    "consensus.RaftReplica": "ask ask_change core_status last_op_id spool",
    "kudu_storage.Log": "bytes_from prepare_batches set_schema",
    "kudu_storage.LogCache": "check",
    "kudu_storage.Tablet.maintenance": "cache_stats clean_up close data_dirs delete_orphans deltas_of require_usable "
                                       "sizes store table_name",
    "kudu_storage.Tablet.new_insert()": "kind values",
    "kudu_storage.bootstrap.replay().tablet": "rows_in_memory",
    "kudu_storage.client.ColumnSchema": "from_pb to_pb",
    "kudu_storage.client.KuduType": "stored",
    "kudu_storage.client.Schema": "from_pb to_pb",
    "kudu_storage.client.SchemaAlterer": "schema",
    "kudu_storage.rpc.Call": "buffers call_id dropped on_done size_bytes started tick",
    "kudu_storage.rpc.Channel": "connection",
    "kudu_storage.rpc.ClientConnection": "attach check drained forget lost open received room",
    "kudu_storage.rpc.Method": "encoded header_tail",
    "kudu_storage.rpc.Request": "answered call_id done mark_answered size_bytes",
    "kudu_storage.rpc.Requests": "answered call_ids done mark_answered of one_by_one size_bytes",
    "kudu_storage.rpc.Server": "adopt forget",
}
PROTOCOLS = ["__aenter__", "__aexit__", "__arrow_c_schema__", "__arrow_c_stream__", "__await__", "__bytes__", "__call__",
             "__contains__", "__enter__", "__exit__", "__getitem__", "__iter__", "__len__", "__next__", "__setitem__"]
# Arguments to make one of each error with, to see what it has.
SOME = {"detail": "x", "operation": "insert", "key": None, "reason": "x", "errors": (), "count": 0, "code": 1}


# -- what there is -----------------------------------------------------------------------------------------------------
def describe(*, with_servers: bool = True) -> dict[str, Any]:
    names: dict[str, Any] = {}
    for module_name, wanted in IMPORTS.items():
        try:
            module = importlib.import_module(module_name)
        except ImportError:
            continue                                    # all of its names are missing, and said to be
        for name in exported(module) if wanted is None else wanted:
            if hasattr(module, name):
                add(names, f"{module_name}.{name}", getattr(module, name))
    found: dict[str, tuple[Any, list[str] | None]] = {}
    failures = []
    for look in (_at_logs, _at_tablets, *([_at_replicas] if with_servers else [])):
        try:
            with tempfile.TemporaryDirectory() as folder:
                look(folder, lambda place, value, *only: found.update({place: (value, list(only) or None)}) or value)
        except Exception as error:
            failures.append(f"{type(error).__name__}: {error}")
    for place, (value, only) in found.items():
        add_members(names, place, type(value), value, only)
    return {"names": names, "commands": dict(commands()), "failures": failures}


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
        note("kudu_storage.Tablet.hold_files()", t.hold_files("me"), "release").release()
    found = note("kudu_storage.bootstrap.replay()", replay(f"{folder}/tablet"))
    note("kudu_storage.bootstrap.replay().report", found.report)
    note("kudu_storage.bootstrap.replay().tablet", found.tablet)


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
        note("consensus.RaftReplica.status().peers[]", status.peers[0])
        note("consensus.RaftReplica.status().config", status.config)
        note("consensus.RaftReplica.status().config.peers[]", status.config.peers[0])
    finally:
        for replica in replicas:
            await replica.close()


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


def main() -> int:
    found = describe()
    if sys.argv[1:] == ["--write"]:
        assert not found.pop("failures")
        API.write_text(json.dumps(found, indent=1, sort_keys=True) + "\n", "utf-8")
        print(f"{len(found['names'])} names, {len(found['commands'])} commands")
        return 0
    old = json.loads(API.read_text("utf-8"))
    differences = list(compare(old, found))
    for difference in differences:
        print(difference)
    print(f"{len(old['names'])} names, {len(old['commands'])} commands: "
          + (f"{len(differences)} differences" if differences else "all hold"))
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
