"""How far searches go: part of each in every run of the tests, all of it when asked for.

KUDU_STORAGE_EFFORT=10 tries each seed, crash point and flipped bit that a search has, and takes hours; `.ci/run search`
sets it. The full tier has 1, a seeded part of the same tries, and the first tier has 0.25. Other numbers go as far as
they say.
"""
import os
import random
from collections.abc import Sequence
from typing import Final

EFFORT: Final = float(os.environ.get("KUDU_STORAGE_EFFORT", "1"))
FULL: Final = 10


def tries(usual: int) -> int:
    """How often to try where `usual` times are the rule: at least once."""
    return max(1, round(usual * EFFORT))


def some[T](places: Sequence[T], usual: int, seed: int = 0) -> Sequence[T]:
    """About `usual` of the places, in their order, drawn by a seed; all of them at full effort."""
    count = tries(usual)
    if EFFORT >= FULL or count >= len(places):
        return places
    chosen = random.Random(seed).sample(range(len(places)), count)
    return [places[position] for position in sorted(chosen)]


def one_in[T](usual: int, places: Sequence[T], seed: object) -> Sequence[T]:
    """Of each `usual` neighbouring places one, drawn by a seed's text; all of them at full effort.

    Variants of one search pass seeds of their own, so that they try different places.
    """
    step, luck = 1 if EFFORT >= FULL else max(1, round(usual / EFFORT)), random.Random(str(seed))
    return [luck.choice(places[first:first + step]) for first in range(0, len(places), step)]


def bits_of(at: int) -> Sequence[int]:
    """Which bits of the byte at that offset to flip: usually one, so that every byte is still tried."""
    return one_in(8, range(8), at)
