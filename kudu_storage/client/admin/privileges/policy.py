"""Grants, and what they allow a user to do with a table. Pure.

- Whatever no grant allows is denied, and no grant denies anything. So their order does not matter, and a table or
  column that is renamed cannot escape a restriction.
- ALL implies each action except DELEGATE_ADMIN.
- Each action implies METADATA. CREATE does so only for free names and the user's own tables, so users can share a
  namespace without seeing each other's tables.
- A master decides on its event loop, for each table of a list. So no decision goes through all grants: the policy
  indexes them, and a set of grants is a mask with a bit for each.
- The user did not choose the temporary name of a table that is being restored, and it may match a grant for other
  tables. So a grant counts only if it also covers the final name, except for the owner, who has the backup anyway.
"""
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum, auto
from typing import NamedTuple

from kudu_storage.client.admin.internal_tables import name_after_restore
from kudu_storage.client.admin.privileges.patterns import WILDCARD, BitSets, Patterns
lazy from kudu_storage.common.protos import pb


class Action(StrEnum):
    """Kudu's actions. DELEGATE_ADMIN stands for Ranger's flag of that name."""

    SELECT = auto()
    INSERT = auto()
    UPDATE = auto()
    DELETE = auto()
    ALTER = auto()
    CREATE = auto()
    DROP = auto()
    ALL = auto()
    METADATA = auto()
    DELEGATE_ADMIN = auto()


class Resource(NamedTuple):
    """A table, or with an `owner` of None a name that no table has."""

    name: str
    owner: str | None = None
    columns: "Sequence[pb.ColumnSchemaPB]" = ()


@dataclass(frozen=True, slots=True)
class Grant:
    """Actions on tables for some users, the members of some groups, and with `owner` each table's owner.

    `columns` are those that may be selected.
    """

    name: str
    users: frozenset[str]
    groups: Mapping[str, frozenset[str]]
    owner: bool
    tables: Sequence[str]
    actions: frozenset[Action]
    columns: Sequence[str]

    def grantee(self, user: str) -> str | None:
        """Return as whom this grant includes the user, whichever tables the user owns, or None."""
        if user in self.users:
            return f"user {user!r}"
        if WILDCARD in self.users:
            return "all users"
        return next((f"group {name!r}" for name, members in self.groups.items() if user in members), None)

    def implies(self, action: Action, *, is_own_or_free: bool) -> bool:
        if action is Action.METADATA:       # CREATE does not reveal other users' tables.
            return is_own_or_free or self.actions != {Action.CREATE}
        return action in self.actions or (Action.ALL in self.actions and action is not Action.DELEGATE_ADMIN)


class Policy:
    """Grants, and the masks of those that have some property.

    Attributes:
        checksum: It is the same for files that differ only in their comments, layout or encoding. It is never 0.
        tables, columns: The grants for a name.
        for_owners: The grants for a table's owner.
        of_all_columns: The grants that include the columns which are added later.
    """

    def __init__(self, grants: Sequence[Grant], checksum: int) -> None:
        self.grants, self.checksum = grants, checksum
        self.tables = Patterns(*(grant.tables for grant in grants))
        self.columns = Patterns(*(grant.columns for grant in grants))
        self.for_owners = BitSets([grant.owner] for grant in grants).union([True])
        self.of_all_columns = BitSets(grant.columns for grant in grants).union([WILDCARD])
        self._by_user = BitSets(grant.users for grant in grants)
        self._by_group = BitSets(grant.groups for grant in grants)
        self._groups_of: dict[str, list[str]] = defaultdict(list)
        for group, members in {name: members for grant in grants for name, members in grant.groups.items()}.items():
            for user in members:
                self._groups_of[user].append(group)
        self._by_action = BitSets([(action, is_own_or_free) for action in Action for is_own_or_free in (False, True)
                                   if grant.implies(action, is_own_or_free=is_own_or_free)] for grant in grants)

    def for_user(self, user: str) -> int:
        """Return the grants that include the user, whichever tables the user owns."""
        return self._by_user.union([user, WILDCARD]) | self._by_group.union(self._groups_of.get(user, ()))

    def implying(self, action: Action, *, is_own_or_free: bool) -> int:
        return self._by_action.union([(action, is_own_or_free)])


class Privileges:
    """What one user may do under a policy."""

    def __init__(self, policy: Policy, user: str) -> None:
        self.policy, self.user, self._for_user = policy, user, policy.for_user(user)

    def granting(self, action: Action, table: Resource) -> int:
        """Return the mask of the grants that give the user an action on the table or some of its columns."""
        policy, owns = self.policy, bool(self.user) and table.owner == self.user and action is not Action.CREATE
        possible = ((self._for_user | policy.for_owners if owns else self._for_user)
                    & policy.implying(action, is_own_or_free=owns or table.owner is None))
        if table.owner not in (None, self.user) and (final := name_after_restore(table.name)) != table.name:
            # The temporary name may match a grant for other tables.
            possible &= policy.tables.matching(final or WILDCARD)
        return possible and possible & policy.tables.matching(table.name)

    def grants_in(self, mask: int) -> Iterator[tuple[int, Grant, str]]:
        """Yield the bit of each grant in a mask of granting(), the grant, and as whom it includes the user."""
        while bit := mask & -mask:
            grant = self.policy.grants[bit.bit_length() - 1]
            yield bit, grant, grant.grantee(self.user) or "the table's owner"
            mask ^= bit

    def allows(self, action: Action, table: Resource) -> bool:
        """Whether the user has an action on the whole table. SELECT on each of its columns counts as that."""
        granting = self.granting(action, table)
        if action is not Action.SELECT or not granting or granting & self.policy.of_all_columns:
            return bool(granting)
        return bool(table.columns) and all(granting & self.policy.columns.matching(one.name) for one in table.columns)

    def selectable_columns(self, table: Resource) -> list[pb.ColumnSchemaPB] | None:
        """Return the columns that the user may read, or None for all, including those that are added later."""
        granting = self.granting(Action.SELECT, table)
        if granting & self.policy.of_all_columns:
            return None
        return [column for column in table.columns if granting and granting & self.policy.columns.matching(column.name)]
