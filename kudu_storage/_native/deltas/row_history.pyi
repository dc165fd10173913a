from collections.abc import Sequence
from typing import Any, Protocol, type_check_only

from kudu_storage._native.rows.layout import RowLayout

@type_check_only
class ScratchSpace(Protocol):
    """Keeps byte strings on disk for a while."""

    @property
    def chunk_bytes(self) -> int: ...
    def put(self, parts: Sequence[bytes]) -> Any: ...
    def take(self, chunk: Any) -> list[bytes]: ...

class RowHistory:
    def __init__(self, layout: RowLayout, mark: int, scratch: ScratchSpace | None = None) -> None: ...
    @property
    def layout(self) -> RowLayout: ...
