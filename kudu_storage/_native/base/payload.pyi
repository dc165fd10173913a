from collections.abc import Buffer, Iterable

def payload_bytes(payload: Buffer) -> bytes:
    """The payload as bytes. Raises WrongType for numbers, also numpy's, text, what is no buffer."""

def payload_list(payloads: Iterable[Buffer]) -> list[Buffer]:
    """The payloads of a batch, not looked at yet. Raises WrongType for one payload, a mapping, what has no items."""
