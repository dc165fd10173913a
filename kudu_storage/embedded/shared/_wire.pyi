def plain_pickle(value: object) -> bytes | None:
    """Pickle a value that has only None, numbers, strings and bytes, in lists and tuples. Otherwise return None."""

def is_plain_pickle(body: bytes) -> bool:
    """Return whether a pickle has only the opcodes of such values, so that loading it names no class."""

def message(kind: int, request_id: int, body: bytes = b"") -> bytes: ...

def take_messages(received: bytearray) -> list[tuple[int, int, bytes]]:
    """Remove the complete messages from the front of `received`, and return their kinds, request ids and bodies."""

def receive_messages(fd: int, received: bytearray, timeout_s: float | None) -> list[tuple[int, int, bytes]] | None:
    """Receive once, and then as take_messages(). A signal ends the wait. Returns None if the connection has ended."""

def exchange(receiver: object, request_id: int, body: bytes, timeout_s: float) -> bytes | None:
    """Send a short request on a Receiver's connection, and return its result if that is all that arrives next.

    It gives up if a lock is taken, and leaves any other message for the receiver. No signal handler runs within it.
    """

def send_some(fd: int, data: bytes) -> int:
    """Send what the socket takes now, and return the number of bytes. Raises OSError."""

def send_numbers(fd: int, kind: int, request_id: int, first: int, second: int, third: int) -> None:
    """Send a message of three numbers of 64 bits. Raises BlockingIOError if nothing was sent, or OSError."""

def shut_down(fd: int) -> None:
    """End a connection in both directions, unless it has ended. What has already arrived can still be received."""
