"""Majority arithmetic. Pure."""
from kudu_storage.common.majority import majority_size

__all__ = ["majority_size", "majority_value"]


def majority_value(values: list[int]) -> int:
    """Return the highest value that a majority has reached. Sorts `values` in place."""
    values.sort()
    return values[(len(values) - 1) // 2]
