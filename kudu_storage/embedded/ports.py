"""What SQL uses of the `Tablet` that has made them."""
from typing import Any, Protocol

lazy from kudu_storage.schema.schema import Schema
lazy from kudu_storage.table.methods import OnError
lazy from kudu_storage.table.outcomes import WriteReport
lazy from kudu_storage.tablet.backends.base import TabletBackend
lazy from kudu_storage.tablet.scans.scanner import Scanner


class PublicTablet(Protocol):
    _backend: TabletBackend
    path: str
    tablet_id: str

    @property
    def schema(self) -> Schema: ...
    @property
    def table_name(self) -> str: ...
    def scanner(self) -> Scanner: ...
    def apply_arrow(self, data: Any, op: str = ..., *, on_error: OnError, error_limit: int = ...) -> WriteReport: ...
    def new_table_alterer(self) -> Any: ...
