"""A chain of backups of a table that is written and altered. Restoring it must give the last backup's snapshot."""
from __future__ import annotations

import functools
import random
import shutil
from pathlib import Path

import kudu_storage.client as kudu
from kudu_storage.backup import Backup, backup_table, restore_table
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.errors import CheckpointExpired, ClusterError
from sim.cluster.model.rows import Read
from sim.cluster.model.tables import Table
from sim.cluster.registry import workload
from sim.cluster.run import Run
from sim.cluster.workloads import ddl
from sim.cluster.workloads.excuses import clocks_were_right, has_had_faults, may_have_expired
from sim.cluster.workloads.reading import check_rows
from sim.cluster.workloads.users import User, connected
from sim.cluster.workloads.writing import write_some
from sim.cluster.world import EPOCH_S, now


@workload(weight=1.5)
def back_up_table(run: Run, rng: random.Random) -> None:
    root, key = run.directory / f"backups{next(run.model.numbers)}", rng.choice((None, rng.randbytes(32)))
    table = last = None
    with connected(run, rng) as user:
        for current, handle in user.rounds():
            if current is not (table := table or current):
                break
            write_some(user, table, handle)
            if table.ddl_lock.acquire(blocking=False):      # Most alterations would rightly fail the backup.
                with user.call("a backup", table).judged():
                    last = _back_up(run, handle, root, key, last) if table.is_live else last
                table.ddl_lock.release()
            if rng.random() < 0.3:
                ddl.alter_somehow(user, table, handle)
    if last is not None:
        run.epilogues.append(functools.partial(_restore, table, root, key, last))


def _back_up(run: Run, handle: kudu.Table, root: Path, key: bytes | None, last: Backup | None) -> Backup | None:
    """Return the newest backup, which is `last` if this one has outlasted the history or met alterations."""
    oldest_s = now() if last is None else last.time.timestamp() - EPOCH_S
    try:
        return backup_table(handle, root, key=key, full=last is None)
    except CheckpointExpired:
        if not may_have_expired(run, oldest_s):
            raise
        return last and (_back_up(run, handle, root, key, None) or last)
    except ClusterError as error:
        if "altered more than once" not in str(error) or not has_had_faults(run):
            raise
        return last


def _restore(table: Table, root: Path, key: bytes | None, last: Backup, user: User) -> None:
    restored = restore_table(user.client, root, new_table_name=f"restored_{root.name}", key=key, n_replicas=1)
    at, rows = hybrid_time_of(last.time), restored.scanner().set_read_mode("read_your_writes").read_all_tuples()
    # A server whose clock is behind can write below the snapshot into a range that is added after it.
    if clocks_were_right(user.run) and not (user.run.world.clock_error_s_max and table.has_ranges):
        check_rows(user, table, Read("restore", table.rows.before(at), snapshot=at), restored.schema.names, rows)
        user.run.counts["backups restored"] += 1
    user.client.delete_table(restored.name)
    shutil.rmtree(root)
