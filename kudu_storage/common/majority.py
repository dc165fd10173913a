"""What a majority of a Raft configuration's voters is. Pure."""


def majority_size(voter_count: int) -> int:
    """Return the smallest majority of `voter_count` voters."""
    return voter_count // 2 + 1


def is_majority(count: int, voter_count: int) -> bool:
    """Return whether `count` of `voter_count` voters are a majority."""
    return count >= majority_size(voter_count)
