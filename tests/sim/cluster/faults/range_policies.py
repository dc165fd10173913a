"""A table whose ranges are days, while days pass and an operator changes its range policy."""
import contextlib
import random
import time
from collections.abc import Iterator

from support.servers.timed_tables import DAY_MICROS, DAY_S, change_policy, create_timed, range_days, today

from kudu_storage.common.times import utc_text
from kudu_storage.errors import KuduNotFound, RowNotFound
from sim.cluster.admin import healing_time_s
from sim.cluster.faults.clocks import far_off, pass_time
from sim.cluster.faults.processes import crash, start_later
from sim.cluster.registry import fault
from sim.cluster.run import Run, Violation
from sim.cluster.workloads.ddl import RESERVE_S
from sim.cluster.workloads.users import User, connected
from sim.cluster.world import EPOCH_S, now

_POLICY_INTERVAL_S = 10


class _TimedTable:
    """It has one row for each day in `_written`."""

    def __init__(self, run: Run, rng: random.Random) -> None:
        self._run, self.name = run, f"timed{next(run.model.numbers)}"
        self._ahead, self._keep, self._bucket_count = rng.choice((1, 1, 2)), rng.choice((1, 2)), rng.choice((0, 0, 2))
        self._written: set[int] = set()
        self._start_error_s = 0.0
        self._own_days = range(0)       # of a range that the user has added

    def create(self, user: User) -> None:
        create_timed(user.client, self.name, replicas=3, buckets=self._bucket_count, unit="day", time_zone="UTC",
                     ahead=self._ahead, keep=self._keep)
        self._start_error_s = self._run.world.clock_error_s_max     # The retention clock starts at the master's time.

    def add_long_range(self, user: User) -> None:
        """It follows the policy's last range, and expires only as a whole."""
        change_policy(user.client, self.name, paused="true")
        first = max(range_days(user.client, self.name)) + 1
        self._own_days = days = range(first, first + 4)
        alterer = user.client.new_table_alterer(user.client.table(self.name))
        alterer.add_range_partition({"at": days.start * DAY_MICROS}, {"at": days.stop * DAY_MICROS})
        alterer.alter()
        user.client.table(self.name).upsert({"at": days[-1] * DAY_MICROS, "day": days[-1]})
        self._written.add(days[-1])
        self._resume(user)

    def add_unbounded_range(self, user: User) -> None:
        """It has no lower bound, and never expires."""
        alterer = user.client.new_table_alterer(user.client.table(self.name))
        alterer.add_range_partition(None, {"at": 0})
        alterer.alter().upsert({"at": -DAY_MICROS, "day": -1})
        self._written.add(-1)

    def _resume(self, user: User) -> None:
        """A master may demand `keep` again for a policy that was set while its clock was wrong."""
        change_policy(user.client, self.name, paused="false", **{"keep": self._keep} if self._start_error_s else {})

    def _covered_days(self, user: User) -> set[int]:
        days = set(range_days(user.client, self.name))
        return days.union(self._own_days) if self._own_days.start in days else days

    @contextlib.contextmanager
    def _unchanged(self, user: User, state: str) -> Iterator[None]:
        before = range_days(user.client, self.name)
        yield
        if (after := range_days(user.client, self.name)) != before:
            raise Violation(f"the ranges of a table change while it is {state}\n{self.name}: {before} became {after}")

    @contextlib.contextmanager
    def soft_deleted(self, user: User) -> Iterator[None]:
        user.client.soft_delete_table(self.name, RESERVE_S)
        with self._unchanged(user, "soft-deleted"):
            yield
        user.client.recall_table(user.client.table(self.name).id)

    @contextlib.contextmanager
    def paused(self, user: User) -> Iterator[None]:
        change_policy(user.client, self.name, paused="true")
        with self._unchanged(user, "paused"):
            yield
        self._resume(user)

    def check_rows(self, user: User) -> None:
        table, expired = user.client.table(self.name), set()
        for day in sorted(self._written):
            with contextlib.suppress(KuduNotFound):     # The range may be dropped during the lookup.
                if table.get(day * DAY_MICROS) is not None:
                    continue
            if day < 0 or day >= (EPOCH_S + now() + self._start_error_s) // DAY_S - self._keep:
                raise Violation(f"a range policy drops rows early\n{self.name} lacks {day} on day {today()}")
            expired.add(day)
        self._written -= expired
        self._run.counts["ranges that expired"] += len(expired)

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
        if self.name in client.list_soft_deleted_tables():
            client.recall_table(client.table(self.name).id)
        if client.table(self.name).info.extra_configs.get("kudu_storage.ranges.paused") == "true":
            self._resume(user)
        run.eventually("a range policy adds no range", lambda: set(range(today(), today() + self._ahead + 1))
                       - self._covered_days(user), healing_time_s(run))
        change_policy(client, self.name, confirmed_time=utc_text(time.time()))
        run.eventually("a range policy keeps an expired range", lambda: any(
            0 < (self._own_days[-1] if day in self._own_days else day) < today() - self._keep
            for day in range_days(client, self.name)), healing_time_s(run))
        self.check_rows(user)
        client.delete_table(self.name)      # Otherwise later checks would see its tablets come and go.


@contextlib.contextmanager
def _server_down(user: User) -> Iterator[None]:
    """Too few may be left for a new range."""
    with user.run.claim(user.rng, user.run.cluster.tservers) as servers:
        crash(user.run, user.rng, servers)
        yield
        start_later(user.run, user.rng, servers)


@fault(weight=4)
def expire_ranges(run: Run, rng: random.Random) -> None:
    table, heartbeat_s = _TimedTable(run, rng), run.plan.settings.heartbeat_s
    run.epilogues.append(table.check)
    with connected(run, rng) as user, user.call("using a table with a range policy").judged():
        table.create(user)
        if rng.random() < 0.4:
            table.add_long_range(user)
        if rng.random() < 0.3:
            table.add_unbounded_range(user)
        for _ in range(rng.randint(2, 5)):
            table.write(user)
            with rng.choice((table.paused, table.soft_deleted, _server_down, *[contextlib.nullcontext] * 2))(user):
                if rng.random() < 0.25:
                    with far_off(run, rng, rng.choice(run.cluster.masters).host, rng.uniform(3, 6) * DAY_S):
                        time.sleep(_POLICY_INTERVAL_S + heartbeat_s)
                else:
                    pass_time(run, DAY_S * rng.uniform(0.5, 2.5))
                run.wait(heartbeat_s * rng.uniform(2, 8))
            table.check_rows(user)
            if run.is_calm:
                break
