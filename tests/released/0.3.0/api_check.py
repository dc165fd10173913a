# ruff: noqa: E501
"""Compares this version's public interface with that of version 0.3.0, which api.json beside this file records.

    python api_check.py             print a line for each thing that was removed, renamed, made required or narrowed
    python api_check.py --write     record this version's interface instead

The exit code is 1 if there is a difference. Additions are fine. The rules, and most of the code, are those of the check
for 0.2.0. This file extends its tables, and adds what it does not look at: change streams, lookups, the metrics under
Kudu's names, the alerts, the extras, and which flags change at run time without --force.

Servers are started on free ports of 127.0.0.1. Pages and metrics need the extra `pages`, and the fixtures need pytest.
Without them the last line says NOT CHECKED; that alone is no failure.
"""
from __future__ import annotations

import asyncio
import importlib.metadata
import importlib.util
import json
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
API = HERE / "api.json"


def load(path: Path) -> Any:
    """Run a Python file as a module. Unlike an import, this writes no bytecode into its directory."""
    module = type(sys)(f"earlier_{path.stem}")
    module.__file__ = str(path)
    exec(compile(path.read_bytes(), str(path), "exec"), vars(module))
    return module


earlier = load(HERE.parent / "0.2.0" / "api_check.py")
earlier.IMPORTS.update({
    "consensus.local": ["LocalCluster", "LocalServer"],
    "kudu_storage.backup": None,
    "kudu_storage.changes": None,
    "kudu_storage.directories": None,
    "kudu_storage.protos": ["pb"],
    "kudu_storage.query.connection": ["SqlConnection"],
    "kudu_storage.table.protocols": ["BatchProtocol", "RowErrorProtocol", "ScannerProtocol", "SessionProtocol"],
})
earlier.MADE_BY_CALLS.update({
    "kudu_storage.backup.Backup", "kudu_storage.directories.DirectoryTable",
    "kudu_storage.query.connection.SqlConnection",
    *(f"kudu_storage.changes.{name}" for name in ["ChangeStream", "Deleted", "RangeAdded", "RangeDropped", "SchemaChanged", "Upserted"]),
    *(f"kudu_storage.client.aio.{name}" for name in ["ScanToken", "ScanTokenBuilder", "TableAlterer"]),
    *(f"kudu_storage.table.protocols.{name}Protocol" for name in ["Batch", "RowError", "Scanner", "Session"]),
})
earlier.NAMED_ONLY.add("consensus.local.LocalServer")
# Members that are new in 0.3.0 and that only other parts of the package call.
for owner, members in {
    "kudu_storage.directories.Directories": "open",
}.items():
    earlier.INTERNAL[owner] = f"{earlier.INTERNAL.get(owner, '')} {members}"
# Members that 0.2.0 had for internal use, and that are documented now.
earlier.INTERNAL["kudu_storage.client.KuduError"] = ""
earlier.INTERNAL["kudu_storage.Tablet.new_session()"] = "end has_news leader leave"
earlier.PAGES["master"] += ["history", "dump-entities", "version"]
earlier.PAGES["tserver"] += ["version"]
for paths in earlier.TEXTS.values():
    paths += ["jsonmetricz", "varz?raw"]
earlier.PASSING.update({"lag", "samples"})

DER_PAGE = "master /ipki-ca-cert-der"       # not text, so the check for 0.2.0 cannot read it
ID = re.compile("[0-9a-f]{32}")
# Kudu has a latency histogram for each RPC method. Those of the package's own services are not promised.
OWN_HANDLER = "handler_latency_kudu_storage_"


# -- what there is -----------------------------------------------------------------------------------------------------
def describe(old: dict[str, Any] | None, *, with_servers: bool = True) -> dict[str, Any]:
    """Describe this version. `old` is the description to look for, or None when it is being recorded."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")     # LocalCluster.set_flag() warns about flags that are read only at startup
        # It looks again and again until it has seen all that it is given.
        new = earlier.describe(old and {**old, "pages": {page: was for page, was in old["pages"].items() if page != DER_PAGE}},
                               with_servers=with_servers)
    if "metrics" in new:                    # only the package's own; those under Kudu's names have a section of their own
        new["metrics"] = {name: facts for name, facts in new["metrics"].items()
                          if facts["labels"][:1] != ["unit_type"] and facts["type"] != "summary"}
    found: dict[str, tuple[Any, list[str] | None]] = {}

    def note(place: str, value: Any, *only: str) -> Any:
        found[place] = value, list(only) or None
        return value

    try:
        with tempfile.TemporaryDirectory() as folder:
            at_a_tablet(folder, note)
            if with_servers:
                at_a_cluster(folder, note, old, new)
    except Exception as error:
        new["failures"].append(f"{type(error).__name__}: {error}".replace("\n", " "))
    for place, (value, only) in found.items():
        earlier.add_members(new["names"], place, type(value), value, only)
    alerts = subprocess.run([sys.executable, "-m", "kudu_storage", "monitoring", "alerts"], capture_output=True, text=True)
    new["alerts"] = sorted(re.findall(r"\balert: (\w+)", alerts.stdout))
    new["extras"] = sorted(set(importlib.metadata.metadata("kudu-storage").get_all("Provides-Extra")) - {"check", "docs"})
    return new


def small_schema() -> Any:
    import kudu_storage.client as kudu

    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).primary_key()
    builder.add_column("name", kudu.string)
    return builder.build()


def at_a_tablet(folder: str, note: Any) -> None:
    from kudu_storage import Tablet
    from kudu_storage.errors import RowErrors

    with Tablet.create(f"{folder}/tablet", small_schema(), durability="os") as tablet:
        note("kudu_storage.Tablet.changes()", tablet.changes()).close()
        session = tablet.new_session()
        session.apply(tablet.new_delete({"id": 1}))
        try:
            session.flush()
        except RowErrors as error:
            note("kudu_storage.errors.RowErrors.errors[]", error.errors[0], "code", "message")


def at_a_cluster(folder: str, note: Any, old: dict[str, Any] | None, new: dict[str, Any]) -> None:
    import kudu_storage.client as kudu
    from consensus import LocalCluster
    from kudu_storage.changes import Deleted, RangeAdded, Upserted

    with LocalCluster(3, temp_root=folder, web="pages" in new) as cluster, \
            cluster.connect(admin_timeout_ms=60_000) as client:
        client.create_table("t", small_schema(), kudu.Partitioning().add_hash_partitions("id", 2), n_replicas=3)
        table, session = client.table("t"), client.new_session("sync", timeout_ms=60_000)
        session.apply(table.new_insert((1, "one")))
        session.apply(table.new_insert((2, "two")))
        note("kudu_storage.client.Table.get()", table.get(1, timeout=60), "__getitem__", "as_dict")
        events = list(note("kudu_storage.client.Table.changes()", table.changes(follow=False, timeout=60)))
        session.apply(table.new_delete({"id": 2}))
        events += table.changes(events[-1], follow=False, timeout=60)
        by_kind = {type(event): event for event in events}
        rows = "__arrow_c_stream__", "__len__", "schema", "tuples"
        note("kudu_storage.changes.Upserted.rows()", by_kind[Upserted].rows, *rows)
        note("kudu_storage.changes.Deleted.keys()", by_kind[Deleted].keys, *rows)
        note("kudu_storage.changes.SchemaChanged.schema[]", next(iter(events[0].schema)), "id", "name")
        note("kudu_storage.changes.RangeAdded.hash_dimensions[]", by_kind[RangeAdded].hash_dimensions[0],
             "bucket_count", "columns", "seed")
        asyncio.run(with_asyncio(cluster.master_addresses, note))
        if "pages" in new:
            new["kudu_metrics"] = kudu_metrics(cluster, table, old)
            new["pages"][DER_PAGE] = {"status": status_of(f"{cluster.masters[0].url}ipki-ca-cert-der"), "has": []}
        for kind, flags in new.get("flags", {}).items():
            add_run_time(cluster, cluster.masters[0] if kind == "master" else cluster.tservers[0], flags)


async def with_asyncio(masters: str, note: Any) -> None:
    from kudu_storage.client import aio

    async with aio.connect(masters, admin_timeout=60) as client:
        await note("kudu_storage.client.aio.Table.changes()", (await client.table("t")).changes()).aclose()


def add_run_time(cluster: Any, server: Any, flags: dict[str, Any]) -> None:
    """Note for each flag whether a new value takes effect in a running server, and whether that needs no --force."""
    from kudu_storage.errors import KuduStorageError
    from kudu_storage.protos import pb
    from kudu_storage.rpc import Channel, Proxy

    async def unforced() -> set[str]:
        host, port = server.address.split(":")
        channel = Channel(host, int(port))
        try:
            response = await Proxy(channel, "kudu.server.GenericService").call(
                "GetFlags", pb.GetFlagsRequestPB(all_flags=True, tags=["runtime"]))
            return {flag.name for flag in response.message.flags}
        finally:
            await channel.close()

    without_force = asyncio.run(unforced())
    for name, facts in flags.items():
        if facts.get("runtime"):        # so far, this says only that the server has accepted a value
            facts["without_force"] = name in without_force
            if name not in without_force:
                with warnings.catch_warnings():
                    warnings.simplefilter("error", UserWarning)
                    try:
                        cluster.set_flag(server, name, facts["default"])
                    except (KuduStorageError, UserWarning):
                        facts["runtime"] = False


def fetch(url: str) -> Any:
    return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60)


def status_of(url: str) -> int:
    try:
        with fetch(url) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def kudu_metrics(cluster: Any, table: Any, old: dict[str, Any] | None) -> dict[str, Any]:
    """Describe each entity by its attributes, and each metric by its schema, JSON fields and Prometheus type."""
    found: dict[str, Any] = {}
    for look in range(earlier.LOOKS if old else 8):
        time.sleep(0.3 * bool(look))
        for kind, server in ("master", cluster.masters[0]), *(("tserver", one) for one in cluster.tservers):
            with fetch(f"{server.url}metrics?names=kudu&include_schema=1") as response:
                entities = json.load(response)
            with fetch(f"{server.url}metrics_prometheus?names=kudu") as response:
                types = dict(re.findall(r"^# TYPE (\w+) (\w+)", response.read().decode(), re.MULTILINE))
            for entity in entities:
                place = f"{kind} {entity['type']}"
                prefix = f"kudu_{kind}_" if entity["type"] == "server" else f"kudu_{entity['type']}_{entity['id']}_"
                found[place] = {"id": ID.sub("ID", entity["id"]), "has": sorted(entity["attributes"])}
                for metric in entity["metrics"]:
                    if not metric["name"].startswith(OWN_HANDLER):
                        found[f"{place} {metric['name']}"] = {
                            **{fact: metric[fact] for fact in ("type", "unit", "level")}, "has": sorted(metric),
                            "type in Prometheus": types.get(prefix + metric["name"])}
        if old and not any(compare_kudu_metrics(old["kudu_metrics"], found)):
            break
    return found


# -- what is missing ---------------------------------------------------------------------------------------------------
def compare(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    yield from earlier.compare(old, new)
    for kind, flags in new.get("flags", {}).items():
        yield from (f"{kind} run --{name}: changes at run time only with --force" for name, was in old["flags"][kind].items()
                    if was.get("without_force") and flags.get(name, {}).get("without_force") is False)
    if "kudu_metrics" in new:
        yield from compare_kudu_metrics(old["kudu_metrics"], new["kudu_metrics"])
    for what in "alerts", "extras":
        yield from (f"{what}: {name} is gone" for name in old[what] if name not in new[what])


def compare_kudu_metrics(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    for place, was in old.items():
        if (now := new.get(place)) is None:
            yield f"Kudu's metrics, {place}: is gone"
            continue
        yield from (f"Kudu's metrics, {place}: has no {field} any more" for field in was["has"] if field not in now["has"])
        yield from (f"Kudu's metrics, {place}: its {fact} is {now[fact]}, it was {value}" for fact, value in was.items()
                    if fact != "has" and value is not None and now[fact] != value)


def figures(api: dict[str, Any]) -> str:
    under_kudus_names = sum("unit" in facts for facts in api["kudu_metrics"].values())
    return f"{earlier.figures(api)}, {under_kudus_names} under Kudu's names, {len(api['alerts'])} alerts"


def main() -> int:
    if sys.argv[1:] == ["--write"]:
        found = describe(None)
        failures = found.pop("failures")
        assert not failures and "pytest" in found and "kudu_metrics" in found, failures
        API.write_text(json.dumps(found, indent=1, sort_keys=True) + "\n", "utf-8")
        print(figures(found))
        return 0
    old = json.loads(API.read_text("utf-8"))
    found = describe(old)
    differences = list(compare(old, found))
    for difference in differences:
        print(difference)
    left = [what for what in ("flags", "pages", "metrics", "kudu_metrics", "pytest") if what not in found]
    told = [text for text, holds in ((f"{len(differences)} differences", differences),
                                     (f"NOT CHECKED: {', '.join(left)}", left)) if holds]
    print(f"{figures(old)}: {'; '.join(told) or 'all hold'}")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
