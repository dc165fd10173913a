"""Chains of backups of a table that is written and altered. Restoring any backup must give its snapshot."""
import datetime
import functools
import random
import shutil
from collections.abc import Callable

import kudu_storage.client as kudu
from kudu_storage import backup as backups
from kudu_storage import schema_of
from kudu_storage.client.cluster import statuses
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.errors import CheckpointExpired, ClusterError
from sim.cluster.model.rows import Floors, Read
from sim.cluster.model.tables import RANGE_WIDTH, Definition, Table
from sim.cluster.registry import workload
from sim.cluster.run import Run, Violation
from sim.cluster.workloads import ddl
from sim.cluster.workloads.excuses import Call, clocks_were_right, has_had_faults, may_have_expired
from sim.cluster.workloads.reading import check_rows
from sim.cluster.workloads.users import User, connected
from sim.cluster.workloads.writing import write_some
from sim.cluster.world import EPOCH_S, note, now

# It is given the backup's timestamp, the restored table and all its rows.
Check = Callable[[User, int, kudu.Table, list[tuple]], None]
OWNER = "analyst"       # A table that this user owns says so in its comment.


class Chain:
    """The backups of one table in one directory. At the end, the newest and maybe another one are restored."""

    def __init__(self, user: User) -> None:
        self._user, rng = user, user.rng
        self._root = user.run.directory / f"backups{next(user.run.model.numbers)}"
        self._key = rng.choice((None, rng.randbytes(32)))
        self._checks: dict[backups.Backup, Check] = {}
        self._last: backups.Backup | None = None
        self._wants_companion, self._companion = rng.random() < 0.25, None      # a table that is backed up with it
        user.run.epilogues.append(self._finish)

    def back_up(self, handle: kudu.Table, call: Call, check: Check) -> None:
        """If the previous backup has outlasted the history, it makes a full one. Raises ClusterError."""
        user = self._user
        if self._wants_companion:
            self._wants_companion, name = False, f"companion{next(user.run.model.numbers)}"
            user.client.create_table(name, schema_of({"id": "int64 key"}),
                                     kudu.Partitioning().set_range_partition_columns("id"), n_replicas=3)
            self._companion = user.client.table(name)
        for since in (self._last, None) if self._last and user.rng.random() < 0.85 else (None,):
            oldest_s = now() if since is None else since.time.timestamp() - EPOCH_S
            try:
                self._last = self._write(handle, call, since)
            except CheckpointExpired:
                if not may_have_expired(user.run, oldest_s):
                    raise
            else:
                self._checks[self._last] = check
                return

    def _write(self, handle: kudu.Table, call: Call, since: backups.Backup | None) -> backups.Backup:
        rng, counts = self._user.rng, [0]
        options = {"full": since is None, "key": self._key, "timeout": call.draw_timeout_s(rng, 60),
                   "progress": counts.append, "allow_plaintext": self._key is None}
        if self._companion is None:
            backup = other = backups.backup_table(handle, self._root, **options)
        else:
            step = rng.choice((1, -1))
            backup, other = backups.backup_tables([handle, self._companion][::step], self._root, **options)[::step]
        note(f"{handle.name} has a backup of {backup.time} since {backup.since} with {backup.rows} rows")
        if (backup.since, backup.time, backup.rows) != (since and since.time, other.time, counts[-1]):
            raise Violation(f"a backup is described wrongly\n{backup}, after {since}, with {other} and {counts}")
        self._user.run.counts["incremental backups" if since else "full backups"] += 1
        return backup

    def restore_any(self, user: User) -> None:
        if self._checks:
            self._restore(user, user.rng.choice([*self._checks]))

    def _finish(self, user: User) -> None:
        if self._last is not None:
            self._restore(user, self._last)
            if len(self._checks) > 1 and user.rng.random() < 0.5:
                self._restore(user, user.rng.choice([*self._checks][:-1]))
        shutil.rmtree(self._root, ignore_errors=True)

    def _restore(self, user: User, backup: backups.Backup) -> None:
        rng, name = user.rng, f"restored{next(user.run.model.numbers)}"
        old_name = backup.path.parent.name.partition("-")[2]
        times = [backup.time, hybrid_time_of(backup.time), backup.time + datetime.timedelta(microseconds=999)]
        replica_count = rng.choice((None, 3) if user.run.plan.settings.loses_data else (None, 1, 1, 3))
        keeps_owner, counts = rng.random() < 0.7, [0]
        note(f"restore {old_name} at {backup.time} as {name}")
        with user.call("a restore").judged() as call:
            restored = backups.restore_table(
                user.client, self._root, old_name if self._companion or rng.random() < 0.5 else None,
                new_table_name=name, at=rng.choice(times + [None] * 3 * (backup is self._last)),
                n_replicas=replica_count, restore_owner=keeps_owner, timeout=call.draw_timeout_s(rng, 60),
                progress=counts.append, key=self._key)
            rows = restored.scanner().set_fault_tolerant().read_all_tuples()
            if (restored.name != name or replica_count not in (None, restored.num_replicas) or counts[-1] < len(rows)
                    or (restored.owner == OWNER) != (keeps_owner and restored.comment == OWNER)
                    or (backup.since is None and backup.rows != len(rows))):
                raise Violation(f"a restore does not do what it was asked\n{restored.info} has {len(rows)} rows "
                                f"after {counts}, from {backup}")
            self._checks[backup](user, hybrid_time_of(backup.time), restored, rows)
            user.run.counts["backups restored"] += 1
            user.client.delete_table(name)


@workload(weight=2)
def back_up_table(run: Run, rng: random.Random) -> None:
    table = None
    with connected(run, rng) as user:
        chain = Chain(user)
        for current, handle in user.rounds(needs_ranges=rng.random() < 0.5):
            if current is not (table := table or current):
                break
            write_some(user, table, handle)
            _back_up(user, table, handle, chain)
            for _ in range(rng.choice((0, 0, 1, 3))):
                if table.is_live and (handle := user.open(table)) is not None:
                    rng.choice((write_some, ddl.alter_somehow, ddl.alter_somehow))(user, table, handle)
            if rng.random() < 0.15:
                chain.restore_any(user)


def _back_up(user: User, table: Table, handle: kudu.Table, chain: Chain) -> None:
    written = Floors(user.promises[table.id].written)
    with user.call("a backup", table).judged() as call, table.watched() as definition:
        try:
            chain.back_up(handle, call, functools.partial(_check, table, written, definition))
        except ClusterError as error:
            is_altered = definition.certain != definition.possible or (
                "altered more than once" in str(error) and has_had_faults(user.run))    # by a repeated request
            if error.code != statuses.ABORTED or not is_altered:
                raise
            user.run.counts["backups that met an alteration"] += 1


def _check(table: Table, written: Floors, definition: Definition, user: User, at: int, restored: kudu.Table,
           rows: list[tuple]) -> None:
    """written: by the client before its backup. definition: what held of the table during the backup."""
    facts = {("column", name) for name in restored.schema.names} | ddl.ranges_of(user, table, restored)
    certain, possible = ({fact for fact in some if fact[0] in ("column", "range")}
                         for some in (definition.certain, definition.possible))
    if not certain <= facts <= possible:
        raise Violation(f"a restored table has other columns or ranges than its backup\n"
                        f"{table}: {sorted(facts)} instead of {sorted(certain)}")
    # A server whose clock is behind can write below the snapshot into a range that is added after it.
    if clocks_were_right(user.run) and not (user.run.world.clock_error_s_max and table.has_ranges):
        read = Read("restore", table.rows.before(at).lift(written), snapshot=at, is_of_copy=True,
                    covers=lambda key: not table.has_ranges or ("range", key // RANGE_WIDTH) in facts)
        check_rows(user, table, read, restored.schema.names, rows)
