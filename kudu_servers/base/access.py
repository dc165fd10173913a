"""Which user may call what: Kudu's users, superusers and service user.

The user's name comes from connection negotiation. With --rpc_authentication=required it is always authenticated.
Otherwise a caller may claim any name, and these checks guard only against mistakes.
May not touch: files, sockets.
"""
import enum
from collections.abc import Callable, Sequence
from typing import Any

from kudu_storage.errors import InvalidArgument
from kudu_storage.rpc.services import Service, only_for, wrapped


class Callers(enum.Flag):
    """Kinds of callers. Each but SERVICE_USER_ONLY includes the superusers."""

    SUPERUSERS = 0
    USERS = enum.auto()
    SERVERS = enum.auto()
    SERVICE_USER_ONLY = enum.auto()


class Access:
    """The access control lists. `service_user` is the user of the cluster's servers, and the superuser if `superusers`
    is empty. With `is_service_superuser` it is one in any case. In `users`, "*" means everyone."""

    def __init__(self, service_user: str, superusers: Sequence[str], users: Sequence[str], *,
                 is_service_superuser: bool = False) -> None:
        for flag, names in (("superuser_acl", superusers), ("user_acl", users)):
            if list(names) != ["*"] and not all(name[0].isalnum() or name[0] == "_" for name in names):
                raise InvalidArgument(f"--{flag} takes a list of user names, or * alone, not {','.join(names)!r:.80}")
        self._superusers = frozenset([*superusers, service_user] if is_service_superuser or not superusers
                                     else superusers)
        self._others = {Callers.USERS: users, Callers.SERVERS: [service_user],
                        Callers.SERVICE_USER_ONLY: [service_user]}

    def is_superuser(self, user: str) -> bool:
        return user in self._superusers or "*" in self._superusers

    def is_user(self, user: str) -> bool:
        return not {user, "*"}.isdisjoint(self._others[Callers.USERS])

    def is_trusted(self, user: str) -> bool:
        """Whether this is a superuser or the service user. Both can copy any replica, whatever a policy says."""
        return self.is_superuser(user) or user in self._others[Callers.SERVERS]

    def guarded(self, service: Service, callers: Callers, **exceptions: Callers) -> Service:
        """Return the service restricted to `callers`. `exceptions` overrides that for single methods."""
        return wrapped(service, lambda method, handler: self._guard(handler, exceptions.get(method, callers)))

    def _guard(self, handler: Callable[[Any], Any], callers: Callers) -> Callable[[Any], Any]:
        superusers = frozenset() if callers is Callers.SERVICE_USER_ONLY else self._superusers
        allowed = superusers.union(*(self._others[kind] for kind in callers))
        return handler if "*" in allowed else only_for(allowed, handler)
