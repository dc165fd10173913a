from typing import Any

from typing_extensions import Buffer

def whole_frame(data: Buffer, start: int, end: int, bytes_max: int) -> tuple[int, bytes, int] | None:
    """The frame that starts at `start`: where it ends, its header, and where its main part starts.

    None: it is not whole yet, too large, damaged, or has an uncommonly large header.
    """

def whole_request(data: Buffer, start: int, end: int, bytes_max: int) -> tuple[int, int, int, str, str, int] | None:
    """whole_frame() and request_header() in one: where the frame ends, where its main part starts, call id, service,
    method, timeout in ms. None: one of them says None."""

def requests_together(data: Buffer, start: int, end: int, bytes_max: int, methods: dict[tuple[str, str], Any],
                      count_max: int) -> tuple[int, str, str, int, list[int], list[bytes]] | None:
    """Requests one behind the other, of one of `methods` (service, method) and with one timeout: where the last frame
    ends, service, method, timeout in ms, call ids, and copies of the messages.

    At most `count_max`, and together no larger than one may be. None: the first is another, or whole_request() says
    None.
    """

def request_header(header: bytes) -> tuple[int, str, str, int] | None:
    """Call id, service, method, timeout in ms (0: none) of a RequestHeader that has no other fields. None: another."""

def response_header(header: bytes) -> int | None:
    """Call id of a ResponseHeader that says no error and has no sidecars. None: another."""

def small_frame(tag: int, call_id: int, tail: bytes, message: bytes) -> bytes:
    """A frame whose header is `tag`, the call id and `tail`, and whose main part is `message`."""

def small_frames(tag: int, call_ids: list[int], tail: bytes, messages: list[Any],
                 message_bytes_max: int) -> bytes | None:
    """A small_frame() for each, one behind the other. None: a message is larger or no `bytes`, or one is missing."""

def receive_buffer(size_bytes: int) -> bytearray:
    """Memory that is not cleared first: only what was received into it may be read."""
