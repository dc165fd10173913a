"""The hit rate of a log cache that knows the future, and evicts what is needed last (Belady's rule). Pure."""
from bisect import bisect_right, insort


def best_hit_rate(read_counts: list[int], log_count: int, capacity_batches: int) -> float:
    """Return the highest share of hits that any policy could give the lagging followers.

    Args:
        read_counts: In each turn, each log appends a batch, and its follower then reads until it has so many. After
            the last turn, the followers read the rest.
    """
    cached: list[tuple[int, int]] = []      # for each batch, the turn and the log in which it is read
    miss_count = 0
    for turn in range(len(read_counts)):
        for log in range(log_count):
            insort(cached, (bisect_right(read_counts, turn), log))
            miss_count += len(cached) > capacity_batches
            cached = cached[bisect_right(cached, (turn, log)):capacity_batches]
    return 1 - miss_count / (len(read_counts) * log_count)
