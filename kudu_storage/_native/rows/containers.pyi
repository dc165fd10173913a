from typing import Any

def copied_containers(value: Any) -> Any:
    """Copy built-in lists, dicts, tuples, sets and buffers, also nested ones. Any other object is shared."""
