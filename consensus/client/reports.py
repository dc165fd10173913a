"""What a client's `status()` and `check()` report about a group. Pure."""
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from typing import Any

from consensus.replica.readiness import BEHIND, why_not_ready
from kudu_storage.errors import RpcError

View = dict[str, Any]       # a member's response to the command "status"
Views = Mapping[str, View | Exception]


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """One member's own view, as in `ReplicaStatus`. `problem` says what is wrong with it, or is None.

    If it has not responded, only `name`, `address`, `is_voter` and `problem` are set.
    """

    name: str
    address: str
    is_voter: bool
    problem: str | None
    state: str | None = None
    role: str | None = None
    term: int | None = None
    commit_index: int | None = None
    applied_index: int | None = None
    agreed_index: int | None = None
    snapshot_index: int | None = None
    code_version: int | None = None
    set_aside: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """The members of the newest Raft config that any of them has, and the one that leads.

    It also has any listed member that belongs to another group. If half of them do, there is no `leader`.
    `probe_index` is the empty operation that each member had to apply, or None if the leader has appended none.
    """

    leader: str | None
    members: tuple[MemberStatus, ...]
    probe_index: int | None = None

    @property
    def is_healthy(self) -> bool:
        """Whether there is a leader, and no member has a problem."""
        return self.leader is not None and not any(member.problem for member in self.members)


@dataclass(frozen=True, slots=True)
class StateCheck:
    """The hashes of the members' states after operation `index`, and why the other members gave none."""

    index: int
    hashes: Mapping[str, str]
    errors: Mapping[str, str]

    @property
    def differing(self) -> tuple[str, ...]:
        """The members whose hash is not the most frequent one. If two hashes are equally frequent, it is all."""
        ranked = Counter(self.hashes.values()).most_common(2)
        is_tie = len(ranked) == 2 and ranked[0][1] == ranked[1][1]
        return tuple(name for name, found in self.hashes.items() if is_tie or found != ranked[0][0])

    @property
    def is_consistent(self) -> bool:
        """Whether every member gave a hash, and all are equal."""
        return not self.errors and not self.differing


def newest_of(views: Views) -> View | None:
    """Return the newest leader's response, or else the one with the newest config, of the group that most belong to."""
    found = [view for view in views.values() if isinstance(view, dict)]
    sizes = Counter(view["group_id"] for view in found if view["group_id"])
    return max(found, default=None, key=lambda view: (
        sizes[view["group_id"]], view["term"] if _leads(view) else -1, view["config_index"]))


def group_status(addresses: Mapping[str, str], views: Views) -> GroupStatus:
    """Combine the responses, or errors, of the members at these addresses. Both are by name."""
    newest = newest_of(views)
    members = dict(newest["members"]) if newest else dict.fromkeys(addresses, ("", True, False))
    foreign = [name for name, view in views.items() if is_foreign(view, newest)]
    members |= {name: ("", False, False) for name in foreign if name not in members}
    found = []
    for name, (_, is_voter, is_joining) in members.items():
        view = views[name]
        own: View = {} if isinstance(view, Exception) else {"set_aside": tuple(view.get("set_aside", ()))} | {
            field.name: view[field.name] for field in fields(MemberStatus)[4:-1]}
        found.append(MemberStatus(name, addresses[name], is_voter, _problem_of(name, views, newest, is_joining), **own))
    is_ambiguous = 0 < sum(isinstance(view, dict) for view in views.values()) <= 2 * len(foreign)
    return GroupStatus(newest["name"] if newest and _leads(newest) and not is_ambiguous else None, tuple(found))


def behind(status: GroupStatus, index: int) -> dict[str, str]:
    """Describe the members that have no other problem, but have not applied this operation or caught up."""
    return {one.name: f"it has not {'committed' if (one.commit_index or 0) < index else 'applied'} operation {index} "
                      "in time" if (one.applied_index or 0) < index else BEHIND for one in status.members
            if one.problem == BEHIND or (not one.problem and (one.applied_index or 0) < index)}


def with_problems(status: GroupStatus, problems: Mapping[str, str], probe_index: int | None = None) -> GroupStatus:
    members = (replace(one, problem=problems.get(one.name, one.problem) if one.problem in (None, BEHIND)
                       else one.problem) for one in status.members)
    return replace(status, members=tuple(members), probe_index=probe_index)


def error_text(error: Exception) -> str:
    return error.detail if isinstance(error, RpcError) else str(error)


def _leads(view: View) -> bool:
    return bool(view["role"] == "leader" and view["leader"] == view["name"] and not view["is_removed"])


def is_foreign(view: View | Exception, newest: View | None) -> bool:
    """A recovery keeps the group id, so a second leader with other members is another group too."""
    if not isinstance(view, dict) or newest is None:
        return False
    are_peers = view["name"] in newest["members"] and newest["name"] in view["members"]
    return len({view["group_id"], newest["group_id"]} - {0}) > 1 or (_leads(view) and not are_peers)


def _problem_of(name: str, views: Views, newest: View | None, is_joining: bool) -> str | None:
    if isinstance(view := views[name], Exception):
        return error_text(view)
    of_other_backups = [other["name"] for other in views.values()
                        if isinstance(other, dict) and other["is_new"] and other["backup"] != view["backup"]]
    problems = {
        f"its address belongs to member {view['name']}": view["name"] != name,
        "it belongs to another group with the same name": is_foreign(view, newest),
        f"it was not restored from the same backup as {' and '.join(of_other_backups)}":
            view["is_new"] and of_other_backups,
        **{f"its scrub has found a problem: {text}": True for text in view.get("scrub_problems", ())}}
    return next((text for text, applies in problems.items() if applies), None) \
        or why_not_ready({**view, "is_joining": is_joining or view["is_joining"]})
