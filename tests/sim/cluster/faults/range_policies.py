"""A table whose ranges are days, while days pass and an operator changes its range policy."""
from __future__ import annotations

import contextlib
import random
import time

from support.servers.timed_tables import DAY_MICROS, DAY_S, change_policy, create_timed, range_days, row_days, today

from kudu_storage.common.times import utc_text
from kudu_storage.errors import RowNotFound
from sim.cluster.admin import healing_time_s
from sim.cluster.faults.clocks import pass_time
from sim.cluster.registry import fault
from sim.cluster.run import Run, Violation
from sim.cluster.workloads.users import User, connected


class _TimedTable:
    """It has one row for each day in `_written`. Its policy keeps one past day, and has ranges for one ahead."""

    def __init__(self, run: Run) -> None:
        self._run, self.name = run, f"timed{next(run.model.numbers)}"
        self._written: set[int] = set()

    def write(self, user: User) -> None:
        table = user.client.table(self.name)
        for day in range(today() - 1, today() + 2):
            with contextlib.suppress(RowNotFound):      # A fault may have kept the master from adding the range.
                table.upsert({"at": day * DAY_MICROS, "day": day})
                self._written.add(day)

    def check(self, user: User) -> None:
        """The missing ranges come by themselves. Expiry lags by the masters' outages, until the time is confirmed."""
        run, client = self._run, user.client
        if not client.table_exists(self.name):
            assert not self._written, f"{self.name} is gone"
            return
        if client.table(self.name).info.extra_configs.get("kudu_storage.ranges.paused") == "true":
            change_policy(client, self.name, paused="false")
        run.eventually("a range policy adds no range",
                       lambda: {today(), today() + 1} - set(range_days(client, self.name)), healing_time_s(run))
        change_policy(client, self.name, confirmed_time=utc_text(time.time()))
        run.eventually("a range policy keeps an expired range",
                       lambda: [day for day in range_days(client, self.name) if day < today() - 1], healing_time_s(run))
        lost = self._written - set(row_days(client.table(self.name)))
        # The retention clock starts at the master's time.
        if any(day >= (time.time() + run.world.clock_error_s_max) // DAY_S - 1 for day in lost):
            raise Violation(f"a range policy drops rows early\n{self.name} lacks {sorted(lost)} on day {today()}")
        run.counts["ranges that expired"] += len(lost)
        client.delete_table(self.name)      # Otherwise later checks would see its tablets come and go.


@fault(weight=2)
def expire_ranges(run: Run, rng: random.Random) -> None:
    table = _TimedTable(run)
    run.epilogues.append(table.check)
    with connected(run, rng) as user, user.call("using a table with a range policy").judged():
        create_timed(user.client, table.name, replicas=3, unit="day", time_zone="UTC", ahead=1, keep=1)
        for _ in range(rng.randint(1, 3)):
            table.write(user)
            if rng.random() < 0.4:
                change_policy(user.client, table.name, paused=rng.choice(("true", "false")))
            pass_time(run, DAY_S * rng.uniform(0.5, 2.5))
            if not run.wait(run.plan.settings.heartbeat_s * rng.uniform(2, 15)):
                break
