"""Says why a user has or lacks a privilege. Pure."""
from collections.abc import Sequence
from functools import reduce
from itertools import islice
from operator import or_
from typing import Final, NamedTuple

from kudu_storage.client.admin.privileges.policy import Action, Privileges, Resource

_GRANTS_SHOWN: Final = 20


class Explanation(NamedTuple):
    """`reasons` are full sentences."""

    is_allowed: bool
    reasons: list[str]


def explain(privileges: Privileges, action: Action, table: Resource, columns: Sequence[str] = ()) -> Explanation:
    """Explain an action on a table. SELECT is of `columns`, or without any of the whole table."""
    wanted = columns or [column.name for column in table.columns]
    policy, granting, reasons = privileges.policy, privileges.granting(action, table), []
    covering = {name: granting & policy.columns.matching(name) for name in wanted}
    missing = [name for name in wanted if not covering[name]]
    if action is Action.SELECT:
        granting = reduce(or_, covering.values(), granting & policy.of_all_columns)
    for bit, grant, grantee in islice(privileges.grants_in(granting), _GRANTS_SHOWN):
        is_limited = action is Action.SELECT and not bit & policy.of_all_columns
        scope = f" on {_columns_text([name for name in wanted if bit & covering[name]])}" if is_limited else ""
        implied = "" if action in grant.actions else f", which implies {action}"
        reasons.append(f"Grant {grant.name!r} gives {', '.join(sorted(grant.actions))}{scope} to {grantee}{implied}.")
    if granting.bit_count() > _GRANTS_SHOWN:
        reasons.append(f"These are the first {_GRANTS_SHOWN} of {granting.bit_count():,} grants that apply.")
    is_allowed = not missing if columns else privileges.allows(action, table)
    if not is_allowed:
        scope = _columns_text(missing) if reasons else f"table {table.name!r}"
        reasons.append(f"No grant gives {action} on {scope} to user {privileges.user!r}.")
    return Explanation(is_allowed, reasons)


def _columns_text(names: Sequence[str]) -> str:
    return f"column{'s' * (len(names) > 1)} {', '.join(map(repr, names))}"
