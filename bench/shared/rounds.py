"""Figures of several rounds, ours beside Kudu's, as a table. Imports nothing of the package."""
import os
import statistics
from collections.abc import Mapping, Sequence

Figures = dict[str, float]


def print_rounds(title: str, rounds: Mapping[str, Sequence[Figures]]) -> None:
    """Median, least and greatest of each side; of two sides also the first by the second, taken within each round."""
    sides = list(rounds.values())
    heads = [*rounds, " / ".join(rounds)] if len(sides) == 2 else rounds
    print(f"{title}, {len(sides[0])} rounds, load {os.getloadavg()[0]:.1f}".ljust(50), *(f"{h:26}" for h in heads))
    for name in sides[0][0]:
        columns = [[figures[name] for figures in side] for side in sides]
        if len(columns) == 2 and all(columns[1]):
            columns.append([first / second for first, second in zip(*columns, strict=True)])
        print(f"  {name:48}", *(f"{spread(values):26}" for values in columns), flush=True)


def spread(values: Sequence[float]) -> str:
    """Median, least and greatest."""
    form = ",.0f" if statistics.median(values) >= 100 else ".2f"
    return f"{statistics.median(values):{form}} ({min(values):{form}} to {max(values):{form}})"
