"""Finds which of many lists of names and patterns match a name, without trying each. Pure."""
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator
from typing import Final

WILDCARD: Final = "*"
_PREFIX, _INFIX, _SUFFIX = range(3)


class BitSets:
    """Sets of numbers by key, as bit masks. A set with only a few high numbers takes little memory."""

    def __init__(self, keys_by_number: Iterable[Iterable[Hashable]]) -> None:
        self._sets: dict[Hashable, tuple[int, int]] = {}     # the lowest number, and the mask from there on
        for number, keys in enumerate(keys_by_number):
            for key in keys:
                first, mask = self._sets.get(key, (number, 0))
                self._sets[key] = first, mask | 1 << (number - first)

    def union(self, keys: Iterable[Hashable]) -> int:
        union = 0
        for key in keys:
            if (found := self._sets.get(key)) is not None:
                union |= found[1] << found[0]
        return union


class Patterns:
    """Lists of patterns, in which only `*` is special.

    Each pattern is filed under the rarest of its literal pieces, and is tried only on names that have that piece.
    """

    def __init__(self, *lists: Iterable[str]) -> None:
        split = [[_pieces_of(pattern) for pattern in patterns] for patterns in lists]
        self._lists = BitSets(split)
        wild = {pieces for patterns in split for pieces in patterns if len(pieces) > 1}
        counts = Counter(anchor for pieces in wild for anchor in _anchors(pieces))
        self._by_anchor: dict[tuple[int, str], list[tuple[str, ...]]] = defaultdict(list)
        for pieces in wild:
            self._by_anchor[min(_anchors(pieces), key=counts.__getitem__, default=(_PREFIX, ""))].append(pieces)
        self._shapes = {(place, len(piece)) for place, piece in self._by_anchor}

    def matching(self, name: str) -> int:
        """Return a mask with a bit for each list that matches the name."""
        anchors = {(place, name[start:start + length]) for place, length in self._shapes if length <= len(name)
                   for start in (range(len(name) - length + 1) if place == _INFIX else
                                 (0 if place == _PREFIX else len(name) - length,))}
        return self._lists.union([(name,), *(pieces for anchor in anchors for pieces in self._by_anchor.get(anchor, ())
                                             if _matches(pieces, name))])

    def __contains__(self, name: str) -> bool:
        return bool(self.matching(name))


def _pieces_of(pattern: str) -> tuple[str, ...]:
    """Return the texts around the wildcards. Only the first and the last may be empty."""
    first, *others = pattern.split(WILDCARD)
    return (first, *filter(None, others[:-1]), *others[-1:])


def _anchors(pieces: tuple[str, ...]) -> Iterator[tuple[int, str]]:
    for place, piece in ((_PREFIX, pieces[0]), (_SUFFIX, pieces[-1]), *((_INFIX, one) for one in pieces[1:-1])):
        if piece:
            yield place, piece


def _matches(pieces: tuple[str, ...], name: str) -> bool:
    """The earliest occurrence of a piece leaves the most room for the others, so nothing is tried twice."""
    start, end = len(pieces[0]), len(name) - len(pieces[-1])
    if start > end or not name.startswith(pieces[0]) or not name.endswith(pieces[-1]):
        return False
    for piece in pieces[1:-1]:
        if (start := name.find(piece, start, end)) < 0:
            return False
        start += len(piece)
    return True
