"""Gives a restored table or a copy its source's range policy and version column, and warns of what it leaves out."""
import logging
import math
import time
from collections.abc import Collection, Mapping
from typing import Final

from kudu_storage.client.admin.alterations import set_properties
from kudu_storage.client.admin.placement import tablets_of
from kudu_storage.client.admin.ranges.planner import Bounds, Planner
from kudu_storage.client.admin.ranges.policy import KEEP, PAUSED, UNIT, parse_policy, policy_configs
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.errors import InvalidArgument, KuduInvalidArgument, KuduNotSupported
from kudu_storage.table.column_settings import TTL, VERSION_COLUMN
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.client.cluster.tables import TableInfo

_SOON_S: Final = 3600       # a range that expires within this time would be gone before anyone has used it
_log = logging.getLogger(__name__)


async def carry_policy(cluster: Cluster, source: TableInfo, target: TableInfo, timeout_s: float, *,
                       paused: bool = False) -> None:
    """Set the source's policy on `target`, which must have its ranges unless `paused`. Raises ClusterError."""
    configs, withheld = policy_configs(source.extra_configs), None
    if not configs:
        return
    if paused:
        configs[PAUSED] = "true"
    try:
        planner = Planner(parse_policy(configs), target.partition_schema)
        tablets = await tablets_of(cluster.masters, target.id, Deadline(timeout_s))
        expired = planner.expired({one.partition.range_bounds for one in tablets}, [time.time() + _SOON_S])
        if expired and not paused:      # also if the source was paused, as it may be for a backup
            withheld = configs.pop(KEEP)
        await set_properties(cluster, target.name, Deadline(timeout_s), new_extra_configs=configs)
    except (InvalidArgument, KuduInvalidArgument) as error:
        _log.warning("the new table lacks the range policy of table %r (%s), so nothing adds or drops its ranges: %s. "
                     "On a Kudu cluster, run `table apply_range_policy` regularly", source.name,
                     ", ".join(map("=".join, sorted(policy_configs(source.extra_configs).items()))), error.detail)
        return
    if withheld is not None:
        _log.warning("the new table drops no ranges, because the range policy of table %r would drop %d of them now or "
                     "within an hour. To resume dropping, set %s to %s with `table set_extra_config`", source.name,
                     len(expired), KEEP, withheld)


def has_active_policy(table: TableInfo) -> bool:
    return UNIT in table.extra_configs and table.extra_configs.get(PAUSED, "").lower() != "true"


def would_drop(configs: Mapping[str, str], table: TableInfo, ranges: Collection[Bounds]) -> bool:
    """Whether a policy may drop one of a table's ranges now or soon."""
    try:
        return bool(Planner(parse_policy(configs), table.partition_schema).expired(ranges, [time.time() + _SOON_S]))
    except InvalidArgument:     # This machine lacks the time zone.
        return True


def longer_retention(source: TableInfo, configs: Mapping[str, str]) -> dict[str, str]:
    """Return the properties to change in a policy if it would drop ranges that the source's policy keeps."""
    wanted, now_s = source.extra_configs, time.time()
    if UNIT not in wanted or _kept_since_s(configs, now_s) <= _kept_since_s(wanted, now_s):
        return {}
    return {UNIT: wanted[UNIT], KEEP: wanted.get(KEEP, "")}


def _kept_since_s(configs: Mapping[str, str], now_s: float) -> float:
    if KEEP not in configs:
        return -math.inf
    periods = parse_policy({UNIT: configs[UNIT]}).periods       # in UTC, since this machine may lack the time zone
    return periods.start_s(periods.number_at(now_s) - int(configs[KEEP]))


async def carry_column_settings(cluster: Cluster, source: TableInfo, target: TableInfo, timeout_s: float) -> None:
    """Give `target` the source's version column and ttl, if its cluster can enforce them. Raises ClusterError."""
    for name, lack in ((VERSION_COLUMN, "column %r is the version column of table %r but not of the new table, where a "
                                        "late upsert can replace a newer row: %s"),
                       (TTL, "%r is the ttl of table %r but not of the new table, whose rows do not expire: %s")):
        try:
            if value := source.extra_configs.get(name):
                await set_properties(cluster, target.name, Deadline(timeout_s), new_extra_configs={name: value})
        except (KuduInvalidArgument, KuduNotSupported) as error:
            _log.warning(lack, value, source.name, error.detail)
