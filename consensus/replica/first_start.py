"""Arguments of a first start that a person orders. Pure."""
from __future__ import annotations

from collections.abc import Iterable, Mapping

from consensus.raft.quorum import majority_size
from kudu_storage.errors import InvalidArgument


def absent_members(without: Iterable[str], me: str, peers: Mapping[str, str]) -> frozenset[str]:
    """The members that need not answer. Raises InvalidArgument for names that are none, or this replica's own, and when
    the others could elect no leader: those that come later need one to be taken in."""
    names = frozenset([without] if isinstance(without, str) else without)
    for name in names:
        if name == me or name not in peers:
            raise InvalidArgument(f"{name!r} is {'this replica' if name == me else 'no first member'}",
                                  advice=f"name some of {', '.join(sorted(set(peers) - {me})) or '(none)'}")
    if len(peers) - len(names) < majority_size(len(peers)):
        raise InvalidArgument(f"without {', '.join(sorted(names))} there is no majority of {len(peers)} members",
                              advice=f'unsafe_change_config(["{me}"]) begins with this one alone; add the others then')
    return names
