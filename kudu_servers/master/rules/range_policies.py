"""How a table's entry stores its range policy, and which changes of it are accepted. Pure.

The policy is not in the entry's `extra_config`, which tablets log and Kudu's master builds anew when it changes.
"""
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import datetime

from kudu_servers.master.rules.refusals import MasterRefusal
from kudu_storage.client.admin.ranges.planner import SKEW_S, Bounds, Planner
from kudu_storage.client.admin.ranges.policy import (
    CONFIRMED_TIME,
    KEEP,
    PAUSED,
    STORED,
    UNIT,
    parse_policy,
    policy_configs,
)
from kudu_storage.common.protos import pb
from kudu_storage.common.times import utc_text
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.schema.schema import Schema


def stored_policy(table: pb.SysTablesEntryPB) -> pb.RangePolicyPB:
    """Return the entry's policy. Its `configs` are empty if it has none."""
    return pb.RangePolicyPB.FromString(table.SerializePartialToString())


def with_policy(table: pb.SysTablesEntryPB, policy: pb.RangePolicyPB) -> pb.SysTablesEntryPB:
    """Return a copy of the entry with this policy in place of its own."""
    extras = stored_policy(table)
    extras.ClearField("configs")
    extras.ClearField("retention_time")
    extras.ClearField("start_time")
    if policy.configs:      # field by field, because a stored policy also has the other fields of its entry
        extras.MergeFrom(pb.RangePolicyPB(configs=dict(policy.configs), retention_time=policy.retention_time,
                                          start_time=policy.start_time))
    return pb.SysTablesEntryPB.FromString(extras.SerializeToString())


def planner_of(table: pb.SysTablesEntryPB, cache_s: float) -> Planner:
    """Return the planner of a table with a policy. Raises MasterRefusal, for example if its time zone is missing."""
    rules = PartitionSchema.from_pb(table.partition_schema, Schema.from_pb(table.schema))
    with _refusing():
        return Planner(parse_policy(stored_policy(table).configs), rules, cache_s)


def set_policy(table: pb.SysTablesEntryPB, request_configs: Mapping[str, str], rules: PartitionSchema,
               ranges: Collection[Bounds], now: int, cache_s: float) -> list[Bounds]:
    """Store a request's changes of the policy in `table`, and return the ranges to add. Raises MasterRefusal."""
    given = policy_configs(request_configs)
    if not given:
        return []
    before, confirmed = stored_policy(table), given.pop(CONFIRMED_TIME, "")
    configs = _merged(before.configs, given)
    policy = pb.RangePolicyPB(configs=configs, retention_time=before.retention_time, start_time=before.start_time)
    if confirmed or not before.configs:
        policy.start_time = policy.retention_time = _confirmed_s(confirmed, now) if confirmed else now
    table.CopyFrom(with_policy(table, policy))
    if not configs and not confirmed:
        return []
    with _refusing():
        planner = Planner(parse_policy(configs), rules, cache_s)
        if not planner.policy.is_paused:
            planner.require_bounded(ranges)
    if KEEP in configs and KEEP not in given and configs[UNIT].lower() != before.configs[UNIT].lower():
        raise MasterRefusal(f"another unit changes how long rows are kept, so set {KEEP} in the same request, or "
                            "reset it first")
    if planner.policy.is_paused:
        return []
    is_resumed = before.configs.get(PAUSED, "").lower() == "true"
    if not confirmed and (not before.configs or (is_resumed and KEEP not in given)):
        _check_start(planner, ranges, policy.start_time, is_resumed=is_resumed)
    return planner.missing(ranges, [now])


def _check_start(planner: Planner, ranges: Collection[Bounds], start_s: float, *, is_resumed: bool) -> None:
    """Refuse to drop ranges by a retention clock that may have been set from a wrong time.

    A policy that has run has dropped what had expired at its start. So it passes when it is resumed.
    """
    if planner.expired(ranges, [start_s]) and planner.gaps_before(ranges, start_s, 1):
        when, request = (" when the policy was set", "the same") if is_resumed else ("", "a second")
        raise MasterRefusal(f"the range policy would drop ranges at once, and the table's ranges do not lead up to "
                            f"the master's time{when}, {utc_text(start_s)}; if that time is right, set {KEEP} in "
                            f"{request} request")


def _merged(before: Mapping[str, str], given: Mapping[str, str]) -> dict[str, str]:
    """Return the properties after a change. An empty value resets one, and an empty unit resets all."""
    for name in given:
        if name not in STORED:
            raise MasterRefusal(f"invalid extra configuration property: {name}; a range policy has {', '.join(STORED)}")
    kept = {} if given.get(UNIT) == "" else dict(before)
    return {name: value for name, value in {**kept, **given}.items() if value}


def _confirmed_s(text: str, now: int) -> float:
    with suppress(ValueError):
        moment = datetime.fromisoformat(text)
        if moment.tzinfo is not None and abs(moment.timestamp() - now) <= SKEW_S:
            return min(moment.timestamp(), now)
    raise MasterRefusal(f"{CONFIRMED_TIME} must be a time with a time zone, within {SKEW_S} s of the master's time, "
                        f"{utc_text(now)}, not {text!r:.80}")


@contextmanager
def _refusing() -> Iterator[None]:
    try:
        yield
    except InvalidArgument as error:
        raise MasterRefusal(error.detail) from None
