def send_some(fd: int, data: bytes) -> int:
    """Send what the socket takes now, and return the number of bytes. Raises OSError."""

def send_numbers(fd: int, header: bytes, first: int, second: int, third: int) -> None:
    """Send a short header and three numbers of 64 bits. Raises BlockingIOError if nothing was sent, or OSError."""

def shut_down(fd: int) -> None:
    """End a connection in both directions, unless it has ended. What has already arrived can still be received."""
