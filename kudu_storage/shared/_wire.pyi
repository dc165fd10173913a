def message(kind: int, request_id: int, body: bytes = b"") -> bytes: ...

def take_messages(received: bytearray) -> list[tuple[int, int, bytes]]:
    """Remove the complete messages from the front of `received`, and return their kinds, request ids and bodies."""

def receive_messages(fd: int, received: bytearray, timeout_s: float | None) -> list[tuple[int, int, bytes]] | None:
    """Receive once, and then as take_messages(). A signal ends the wait. Returns None if the connection has ended."""

def send_some(fd: int, data: bytes) -> int:
    """Send what the socket takes now, and return the number of bytes. Raises OSError."""

def send_numbers(fd: int, kind: int, request_id: int, first: int, second: int, third: int) -> None:
    """Send a message of three numbers of 64 bits. Raises BlockingIOError if nothing was sent, or OSError."""

def shut_down(fd: int) -> None:
    """End a connection in both directions, unless it has ended. What has already arrived can still be received."""
