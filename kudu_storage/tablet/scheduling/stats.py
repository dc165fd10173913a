"""The maintenance manager's records as values for json.dumps. Pure."""
from collections.abc import Mapping
from typing import Any

from kudu_storage.tablet.maintenance.facts import MemoryFacts
from kudu_storage.tablet.maintenance.op_scores import Kind
from kudu_storage.tablet.maintenance.plans import Plan
from kudu_storage.tablet.maintenance.policies import Action
from kudu_storage.tablet.scheduling.records import EndedAction, RegisteredTablet, RunningAction, Total


def running_json(running: RunningAction, now: float) -> dict[str, Any]:
    return {**_action_json(running.action, running.plan), "seconds": now - running.started}


def ended_json(ended: EndedAction, now: float) -> dict[str, Any]:
    return {**_action_json(ended.action, ended.plan), "seconds": ended.seconds, "seconds_ago": now - ended.ended,
            "outcome": ended.outcome, "error": ended.error or None}


def failures_json(tablet: RegisteredTablet, now: float) -> list[dict[str, Any]]:
    """Describe a tablet's failures, but not actions that found nothing to do. "kind" is None for its statistics."""
    return [{"tablet_id": tablet.tablet_id, "kind": kind, "rowset_id": rowset_id, "error": failure.error,
             "attempts": failure.attempts, "retry_in_seconds": max(0.0, failure.until - now)}
            for kind, rowset_id, failure in tablet.all_failures() if failure.failed]


def totals_json(totals: Mapping[Kind, Total]) -> dict[Kind, dict[str, float]]:
    return {kind: {"done": total.done, "nothing": total.nothing, "failed": total.failed, "seconds": total.seconds}
            for kind, total in sorted(totals.items())}


def memory_json(memory: MemoryFacts | None, is_full: bool, waiting_count: int) -> dict[str, Any] | None:
    return None if memory is None else {
        "used_bytes": memory.used_bytes, "budget_bytes": memory.budget_bytes, "short": memory.is_short, "full": is_full,
        "writers_waiting": waiting_count}


def _action_json(action: Action, plan: Plan | None) -> dict[str, Any]:
    return {"action": action.to_json(), "plan": None if plan is None else plan.lines()}
