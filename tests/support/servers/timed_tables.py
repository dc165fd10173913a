"""Tables whose ranges are days. Days are counted from 1970."""
import time

from kudu_servers.local.tables import schema_of
from kudu_storage.client.admin.alterations import set_properties
from kudu_storage.client.admin.ranges.policy import PREFIX
from kudu_storage.client.backup.definition import definition_of
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.partitioning import HashLevel, KeyRange, Partitions

DAY_S = 86_400
DAY_MICROS = DAY_S * 10**6


def today():
    return int(time.time() // DAY_S)


def configs(**policy):
    return {PREFIX + name: str(value) for name, value in policy.items()}


def create_timed(client, name="t", days=(), *, replicas=1, buckets=0, **policy):
    ranges = tuple(KeyRange(*({0: (one * DAY_MICROS).to_bytes(8, "little")} for one in (day, day + 1))) for day in days)
    partitions = Partitions((HashLevel(("at",), buckets),) if buckets else (), ("at",), ranges)

    async def create():
        await client.cluster.catalog.create(name, schema_of({"at": "unixtime_micros key", "day": "int32"}), partitions,
                                            Deadline(60), num_replicas=replicas, extra_configs=configs(**policy))

    client.run(create())
    return client.table(name)


def change_policy(client, name="t", **policy):
    async def change():
        await set_properties(client.cluster, name, Deadline(60), new_extra_configs=configs(**policy))

    client.run(change())


def range_days(client, name="t"):
    """The day on which each range begins."""
    ranges = client.run(definition_of(client.cluster, client.table(name).info, 60)).ranges().values()
    return sorted({(int.from_bytes(lower, "big") - 2**63) // DAY_MICROS for lower, _ in ranges})


def write_days(table, *days):
    session = table.client.new_session(timeout_ms=60_000)
    for day in days:
        session.apply(table.new_upsert({"at": day * DAY_MICROS, "day": day}))
    session.flush()


def row_days(table):
    return sorted(day for _, day in table.scanner().set_read_mode("snapshot").read_all_tuples())
