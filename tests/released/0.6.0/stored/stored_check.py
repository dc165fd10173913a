"""Opens data that version 0.6.0 stored, and compares all of it with what was written then.

    python stored_check.py [NAME ...]       all archives beside this file, or some of them: log-repository ...

For each NAME.tar.xz beside this file, the check unpacks it into a temporary directory, opens or restores it, compares
everything with NAME.json, writes to it, and compares again. It prints a line for each difference, and exits with 1 if
there is any. Replicas use no sockets. The test keys, and the comparisons of logs and tablets,
are those of the earlier checks.

Without pydantic, a line says NOT CHECKED, and so does the last one; that alone is no failure.
"""
from __future__ import annotations

import asyncio
import base64
import contextlib
import dataclasses
import datetime
import decimal
import enum
import importlib.util
import ipaddress
import logging
import pickle
import sys
import uuid
from pathlib import Path
from typing import Any, Literal, NamedTuple

import consensus
import kudu_storage
from kudu_storage import Log, Tablet, schema_of
from kudu_storage.errors import KuduStorageError, StateDiverged

HERE = Path(__file__).resolve().parent
# A release's directory is named by its version or by its commit.
PREVIOUS = next(path for name in ("0.5.0", "51fcce59") if (path := HERE.parents[1] / name / "stored").is_dir())


def load(path: Path) -> Any:
    """Run a Python file as a module. Unlike an import, this writes no bytecode into its directory."""
    module = type(sys)(f"earlier_{path.stem}")
    module.__file__ = str(path)
    exec(compile(path.read_bytes(), str(path), "exec"), vars(module))
    return module


previous = load(PREVIOUS / "stored_check.py")       # the check for 0.5.0
fourth, earlier = previous.previous, previous.earlier       # the checks for 0.4.0 and 0.2.0
Differences, PATIENCE_S, contents = earlier.Differences, previous.PATIENCE_S, previous.contents
copy_of, key_of, require_error = previous.copy_of, previous.key_of, previous.require_error
logging.getLogger().addHandler(logging.NullHandler())       # The stored faults are warned of.


# -- logs and tablets with manifests -----------------------------------------------------------------------------------
def require_manifest(directory: Path, open_at: Any, where: str, diff: Differences) -> None:
    """Only the stored manifest shows that a copy has lost its first or its last segment."""
    for end, choose in ("first", min), ("last", max):
        copy = copy_of(directory, f"without its {end} segment")
        choose(copy.rglob("wal-[0-9]*")).unlink()
        require_error("CorruptionError", lambda: open_at(copy).close(),
                      f"{where}: opening without its {end} segment", diff)


def check_logs(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    for name, old in truth["logs"].items():
        key = key_of(old["key"])
        require_manifest(folder / name / "log", lambda path: Log.open(path, key=key), name, diff)
        copy = copy_of(folder / name / "log", "without consumers' files")
        for path in copy.glob(".kudu-storage.consumer.*"):
            path.unlink()
        with Log.open(copy, key=key) as log:
            diff.same(f"{name}: consumers that only the manifest names",
                      dict.fromkeys(old["consumers"], old["first_index"]),
                      {consumer: lag.position for consumer, lag in log.consumers().items()})
    with Log.open(folder / "scrubbed", scrub="7d") as log:     # It has a scrub's file, and as a copy begins anew.
        diff.same("whether a scrub ends", True, fourth.previous.eventually(lambda: log.stats()["scrub"]["last_pass"]))
        diff.same("a scrub's problem", [], log.stats()["scrub"]["problems"])
    _compare_archived(folder / "archived", truth["archived"], diff)
    fourth.check_logs(folder, truth, diff)


def _compare_archived(folder: Path, entries: list[str], diff: Differences) -> None:
    """The log was last opened without its archive. It keeps what that lacks, and then catches up.

    Unpacked, it is a copy, and so may begin a timeline of its own. The newest one is its own in any case.
    """
    with Log.open(folder / "log") as log:
        log.append(b"of a later version").wait(PATIENCE_S)
        entries = [*entries, contents(log)[-1]]
        log.gc()
    with Log.open(folder / "log", archive=folder / "archive") as log:
        log.flush_archive(PATIENCE_S)
    newest = max(path.parent for path in folder.glob("archive/*/wal-*"))
    kudu_storage.rebuild(folder / "backup", folder / "rebuilt", archive=newest)
    with Log.open(folder / "rebuilt") as log:
        diff.same("the log that remembers its archive, rebuilt, entry", entries, contents(log))


def check_tablets(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    for name, old in truth["stores"].items():
        one, key = Differences(f"{diff.name}: tablet {name!r}"), key_of(old["key"])
        require_manifest(folder / name / "kudu", lambda path: Tablet.open(path, key=key), name, diff)
        if name == "shared":
            with Tablet.open(copy_of(folder / name / "kudu", "shared"), shared=True) as tablet:
                one.same("shared again, row", old["tables"]["table"]["rows"], contents(tablet)[1:])
        fourth.check_tablets(folder / name, old, one)
        diff.count += one.count


# -- repositories ------------------------------------------------------------------------------------------------------
def listing(branches: list[Any]) -> list[Any]:
    return sorted([one.name, one.branch, one.state,
                   [[backup.id, backup.time.isoformat(), backup.size_bytes, backup.new_bytes]
                    for backup in one.backups],
                   [[log.tablet_id, log.table_name] for log in one.logs]] for one in branches)


def check_repositories(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    for name, old in truth["repositories"].items():
        _check_repository(folder / name, Log if truth["is_log"] else Tablet, old, name, diff)


def _check_repository(folder: Path, kind: Any, old: dict[str, Any], where: str, diff: Differences) -> None:
    """The service `shop` has two branches. One repository still has that fork, and in the other one was chosen."""
    from kudu_storage import archive

    def restored(name: str, **options: Any) -> list[Any]:
        archive.restore(repository, "shop", folder / name, **keys, **options)
        with kind.open(folder / name, key=keys["key"]) as store:
            return contents(store)

    def problems() -> list[str]:
        return [problem for report in archive.check(repository, **keys) for problem in report.problems]

    repository = folder / "repository"
    keys = {"key": key_of(old["key"]), "old_keys": [key_of("old")] if old["key"] else []}
    diff.same(f"{where}: listed branch", old["listing"], listing(archive.list_backups(repository, **keys)))
    diff.same(f"{where}: the other branch, line", old["other"]["latest"],
              restored("other", branch=old["other"]["branch"]))
    if old["is_forked"]:
        require_error("InvalidArgument", lambda: restored("forked"), f"{where}: a restore without a branch", diff)
        diff.same(f"{where}: whether the check finds the fork", True, bool(problems()))
        archive.choose(repository, old["branch"], **keys)
    if old["key"]:
        require_error("MissingKey", lambda: archive.restore(repository, "shop", folder / "keyless"),
                      f"{where}: a restore without the keys", diff)
    diff.same(f"{where}: problem", [], problems())
    for at, wanted in old["times"].items():
        diff.same(f"{where}: restored as of {at}, line", wanted, restored(at, at=datetime.datetime.fromisoformat(at)))
    diff.same(f"{where}: restored, line", old["latest"], restored("shop", take_over=True))
    if diff.count:
        return
    with kind.open(folder / "shop", key=keys["key"], archive=repository) as store:      # The service goes on.
        archive.backup(folder / "shop", repository, key=keys["key"])
        if kind is Log:
            diff.same(f"{where}: consumers", old["consumers"], {n: c.position for n, c in store.consumers().items()})
            store.append(b"of a later version").wait(PATIENCE_S)
        else:
            store.insert({"id": 1000})
        wanted = contents(store)
    diff.same(f"{where}: written to and restored, line", wanted, restored("continued", surviving=False))
    at, then = [*old["times"].items()][-1]
    diff.same(f"{where}: written to and restored as of {at}, line", then,
              restored("again", at=datetime.datetime.fromisoformat(at), surviving=False))
    diff.same(f"{where}: problem of an expiry", [],
              [p for one in archive.expire(repository, keep=1, **keys) for p in one.problems])
    diff.same(f"{where}: after an expiry, line", wanted, restored("after an expiry", surviving=False))
    diff.same(f"{where}: in the end, problem", [], problems())


# -- tables of objects -------------------------------------------------------------------------------------------------
class Plan(enum.Enum):
    FREE = "free"
    PAID = "paid"


@dataclasses.dataclass
class Place:
    city: str
    since: datetime.date


@dataclasses.dataclass
class User:
    name: str
    id: uuid.UUID
    plan: Plan
    seen: datetime.datetime
    wakes: datetime.time
    credit: decimal.Decimal
    home: Path
    address: ipaddress.IPv6Address
    place: Place | None
    friends: set[uuid.UUID]
    pair: tuple[int, decimal.Decimal]
    visits: dict[str, datetime.datetime]
    token: uuid.UUID
    tags: list[str] = dataclasses.field(default_factory=list)
    rank: int = 1


class Reading(NamedTuple):
    value: float | None
    sensor: uuid.UUID
    at: datetime.datetime


def objects(name: str, numbers: range) -> tuple[Any, Any, list[Any]]:
    """Return a table's class and schema, and its objects with these numbers, in key order."""
    def id_of(number: int) -> uuid.UUID:
        return uuid.UUID(int=number << 120 | 0xABCDEF << 40 | number)

    def time_of(number: int) -> datetime.datetime:
        return datetime.datetime(2020, 2, 29, 23, 59, 58, number * 1001, datetime.UTC)

    if name == "users":
        return User, schema_of(User, "id", types={"name": "varchar(20)", "token": "binary"}), [
            User(f"Grüße {n}", id_of(n), [*Plan][n % 2], time_of(n), datetime.time(6, n, 0, n),
                 decimal.Decimal(n).scaleb(-3), Path("notes", str(n)), ipaddress.IPv6Address(n),
                 Place("日本 \"x\"", datetime.date(1999, 1, n)) if n % 3 else None,
                 {id_of(m) for m in range(n % 4)}, (n, decimal.Decimal("0.10")), {"z": time_of(n), "a": time_of(0)},
                 id_of(n + 1), ["b", "a"][:n % 3], n) for n in numbers]
    if name == "readings":
        return Reading, schema_of(Reading, ["sensor", "at"]), [
            Reading(n / 3 if n % 4 else None, id_of(n // 2), time_of(n)) for n in numbers]
    if importlib.util.find_spec("pydantic") is None:
        raise earlier.NotChecked("it needs pydantic")
    import pydantic

    line = pydantic.create_model("Line", item=(str, ...), amount=(decimal.Decimal, ...), batch=(uuid.UUID | None, None))
    order = pydantic.create_model(
        "Order", id=(uuid.UUID, ...), state=(Literal["new", "sent"], "new"), link=(pydantic.HttpUrl, ...),
        total=(decimal.Decimal, pydantic.Field(max_digits=9, decimal_places=2)), lines=(list[line], ...),
        extra=(dict[str, Any], {}), placed=(datetime.datetime | None, None))
    return order, schema_of(order, "id"), [
        order(id=id_of(n), state=["new", "sent"][n % 2], link=f"https://example.org/{n}",
              total=decimal.Decimal(n).scaleb(-2),
              lines=[line(item="bolt", amount=decimal.Decimal("1.50"), batch=id_of(m) if m else None)
                     for m in range(n % 3)],
              extra={"z": [1, 2.5, None], "é": {"n": n}}, placed=time_of(n) if n % 2 else None) for n in numbers]


def check_objects(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    """The same classes open their tables, get equal objects, and write the same cells, so that keys match."""
    diff.same("the pickled row", truth["row"],
              earlier.plain_rows([dict(pickle.loads(base64.b64decode(truth["pickle"]))).values()]))
    for name, old in truth["tables"].items():
        kind, schema, wanted = objects(name, range(1, truth["count"] + 1))
        with Tablet.open(folder / name, create=schema) as table:
            for turn in "", "written again, ":
                diff.same(f"{name}: {turn}line", old["contents"], contents(table))
                diff.same(f"{name}: {turn}object", wanted, table.scan().ordered().to_objects(kind))
                diff.same(f"{name}: {turn}object by key", wanted, [table.get_object(kind, one) for one in wanted])
                earlier.require_refused(table.scan().ordered(), old["position"], diff)
                table.upsert_many(wanted)
            if name == "orders":
                diff.same("orders: found by a dict", 1, table.scan(table["extra"] == wanted[0].extra).count())


# -- replicas ----------------------------------------------------------------------------------------------------------
class Ledger(earlier.Ledger):
    """The ledger of 0.2.0's check, whose errors have a fingerprint."""

    fingerprint = "no number"

    def error_fingerprint(self, error: Exception) -> str:
        return self.fingerprint


def member(folder: Path, name: str, network: Any, names: str = "abc", **more: Any) -> Any:
    return consensus.RaftReplica(folder / name, me=name, peers=dict.fromkeys(names, ""), sm=Ledger(),
                                 group="ledger", transport=network.transport(name), segment_size="16KiB", **more)


async def check_floor(folder: Path, old: dict[str, Any], where: str, diff: Differences) -> None:
    """b has lost operations that only a still has, and c lags. Only b's vote floor keeps those two from leading."""
    network = consensus.MemoryNetwork()
    a, b, c = (member(folder, name, network, key=key_of(old["key"])) for name in "abc")
    async with b, c:
        diff.same(f"{where}: whether b knows what it lacks", True, b.status().lacks_acknowledged)
        diff.same(f"{where}: what b has set aside", old["set_aside"],
                  [str(Path(path).relative_to(folder)) for path in b.status().set_aside])
        with contextlib.suppress(TimeoutError):
            diff.add(f"{where}: {(await earlier.leader_of([b, c], 6)).name} leads without the acknowledged operations")
            return
        async with a:
            diff.same(f"{where}: result", 1, await earlier.propose([a, b, c], {"add": ["later", 1]}))
            await earlier.all_level([a, b, c])
            for replica in a, b, c:
                diff.same(f"{where}: state of {replica.name}", {**old["state"], "later": 1}, replica.machine.values)
    diff.same(f"{where}: set-aside file", old["files"], set_aside_files(folder))


def set_aside_files(folder: Path) -> list[Any]:
    return sorted([str(path.relative_to(folder)), earlier.plain(path.read_bytes())]
                  for path in folder.glob("b/set-aside/**/wal-*"))


async def check_recovered(folder: Path, old: dict[str, Any], diff: Differences) -> None:
    """Its term needs more than 32 bits, and its files have the fingerprint of an error."""
    changed = member(copy_of(folder, "changed"), "a", consensus.MemoryNetwork())
    changed.machine.fingerprint = "another"
    with contextlib.suppress(KuduStorageError):
        async with changed:
            await earlier.propose([changed], {"add": ["later", 1]})
    diff.same("recovered: whether another fingerprint stops it", True, isinstance(changed.failure, StateDiverged))
    async with member(folder, "a", consensus.MemoryNetwork()) as replica:
        diff.same("recovered: result", 1, await earlier.propose([replica], {"add": ["later", 1]}))
        diff.same("recovered: state", {**old["state"], "later": 1}, replica.machine.values)
        diff.same("recovered: whether its term has grown", True, replica.status().term > old["term"])


def check_replicas(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    for name, old in truth["floors"].items():
        asyncio.run(check_floor(folder / name, old, name, diff))
    asyncio.run(check_recovered(folder / "recovered", truth["recovered"], diff))


# -- all ---------------------------------------------------------------------------------------------------------------
fourth.previous.HERE = HERE
fourth.previous.CHECKS = {"logs": check_logs, "tablets": check_tablets, "repositories": check_repositories,
                          "objects": check_objects, "replicas": check_replicas}
check = previous.check

if __name__ == "__main__":
    earlier.HERE, earlier.check = HERE, check
    sys.exit(earlier.main())
