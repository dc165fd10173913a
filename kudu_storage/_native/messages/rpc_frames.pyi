from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple, Protocol, final, type_check_only

type _Buffer = bytes | bytearray | memoryview
type _Payload = _Buffer | Sequence[_Buffer]
COPY_BYTES_MAX: Final[int]

@type_check_only
class _Method(Protocol):
    encoded: bytes      # the field remote_method of a header

class Frame(NamedTuple):
    """One frame: the header's bytes, and the main part as a view of the received buffer."""

    header: bytes
    main: memoryview

@final
class PooledBytes:
    """Uninitialized memory from the buffer pool, into which a large frame is received."""

    def __new__(cls, size: int) -> PooledBytes: ...

@final
class FrameReader:
    """Splits received bytes into frames. The caller receives into `room()`, reports the count, and takes frames."""

    frame_bytes_max: int    # length word included; may be changed between frames

    def __init__(self, frame_bytes_max: int = ..., chunk_bytes: int = ...) -> None: ...
    @property
    def last_bytes(self) -> int:
        """Size of the last whole frame."""
    @property
    def pending_bytes(self) -> int:
        """Bytes received that belong to no frame yet."""
    @property
    def capacity_bytes(self) -> int:
        """Memory held for bytes to come; frames handed out hold theirs themselves."""
    def room(self) -> memoryview:
        """Where the next bytes go; never empty once `next_frame` (or `take`) has said None."""
    def received(self, count: int) -> None:
        """So many bytes were written to the start of `room()`."""
    def feed(self, data: _Buffer) -> Iterator[Frame]:
        """The frames that end in `data`: for callers that have bytes already."""
    def take(self, count: int) -> bytes | None:
        """So many bytes outside of any frame (the connection header); None until they have come."""
    def next_frame(self) -> Frame | None:
        """The next whole frame; None until it has come. A BadFrame ends the stream: there is no way to go on."""
    def next_request(self) -> tuple[int, str, str, int, Sequence[int], bytes | None, memoryview,
                                    tuple[memoryview, ...]] | None:
        """next_frame() and parse_request() in one, but the request id stays serialized.

        None: it has not come, or is not as writers write it; next_frame() knows.
        """
    def next_requests(self, methods: dict[tuple[str, str], Any],
                      count_max: int) -> tuple[str, str, int, list[int], list[bytes], int] | None:
        """Requests one behind the other, of one of `methods` (service, method), with one timeout and no other field:
        service, method, timeout in ms, call ids, copies of the messages, and the bytes of their frames.

        At most `count_max`, and together no larger than one may be. None: next_request() knows.
        """
    def next_response(self) -> tuple[int, tuple[memoryview, tuple[memoryview, ...]]] | None:
        """The call id, and the message with its sidecars. None: as of next_request(), or it tells of an error."""

def size_bytes(payload: _Payload) -> int:
    """Bytes of a payload, all its parts together."""

def encode_request(call_id: int, method: _Method, message: _Payload, sidecars: Sequence[_Payload] = (), *,
                   timeout_ms: int = 0, required_flags: Sequence[int] = (), request_id: bytes = b"") -> list[_Buffer]:
    """A request as buffers to be written in order. `request_id` is a serialized RequestIdPB."""

def encode_control(call_id: int, message: bytes) -> bytes:
    """A request that names no method: a step of the negotiation, or the connection context."""

def encode_response(call_id: int, message: _Payload, sidecars: Sequence[_Payload] = (), *,
                    is_error: bool = False) -> list[_Buffer]:
    """A response as buffers to be written in order."""

def encode_responses(call_ids: list[int], messages: list[Any]) -> bytes | None:
    """A response to each call, as one buffer. None: not all are small and `bytes`; encode_response() them."""
