"""A scan's position as plain text, from which another scan can resume. Pure.

Its holder must not be able to choose an earlier snapshot, so it is signed with a secret: the random ID of the table,
which all replicas and processes know.
"""
import re
import zlib
lazy import hmac

from kudu_storage.errors import CorruptionError, InvalidArgument
from kudu_storage.schema.keys import decode_key
from kudu_storage.schema.schema import Schema

# s1, or d1 for a descending scan . signature . operation . snapshot . since . key . checksum
_FORM = re.compile(r"[sd]1\.[0-9a-f]+\.([0-9]{1,20})\.([0-9]{1,20})\.([0-9]{1,20}|-)\.((?:[0-9a-f]{2})*|-)"
                   r"\.([0-9a-f]{8})", re.ASCII)


class ScanPosition(str):
    """The value of `Scanner.position`, for `Scanner.resume()`. It is a str, so it fits into JSON, a URL or a file.

    Attributes:
        op_index: The index that a replica must have applied to serve the snapshot, or 0 if the timestamp suffices.
        snapshot: A hybrid time. Operations before it are visible. It is 0 if a table had no tablet to scan.
        since: The start of a diff scan, or None for other scans.
        last_key: The last returned row's key, in Kudu's encoding, or None if no row was returned.
    """

    __slots__ = ("last_key", "op_index", "since", "snapshot")

    op_index: int
    snapshot: int
    since: int | None
    last_key: bytes | None

    @property
    def is_descending(self) -> bool:
        """Whether the scan returns the greatest key first."""
        return self.startswith("d")

    def __new__(cls, text: object) -> ScanPosition:
        """Parse a position. Raises InvalidArgument if the text is not one."""
        found = _FORM.fullmatch(text) if isinstance(text, str) else None
        if found is None or _checksum(found.string[:-9]) != found[5]:       # it may have been cut on its way
            raise InvalidArgument(f"{text!r:.80} is not a valid scan position",
                                  advice="an unmodified value of scanner.position")
        made = super().__new__(cls, text)
        op_index, snapshot, since, last_key, _ = found.groups()
        made.op_index, made.snapshot = int(op_index), int(snapshot)
        made.since = None if since == "-" else int(since)
        made.last_key = None if last_key == "-" else bytes.fromhex(last_key)
        return made

    @classmethod
    def of(cls, secret: str, op_index: int, snapshot: int, since: int | None,
           last_key: bytes | None, *, descending: bool = False) -> ScanPosition:
        form, key = "d1" if descending else "s1", "-" if last_key is None else last_key.hex()
        fields = f"{op_index}.{snapshot}.{'-' if since is None else since}.{key}"
        signature = hmac.digest(secret.encode(), f"{form}.{fields}".encode(), "sha256")[:16]
        text = f"{form}.{signature.hex()}.{fields}"
        return cls(f"{text}.{_checksum(text)}")

    def require_signed_with(self, secret: str) -> None:
        """Raise InvalidArgument unless a scan of the table with this secret has returned the position."""
        if not hmac.compare_digest(self, self.of(secret, self.op_index, self.snapshot, self.since, self.last_key,
                                                 descending=self.is_descending)):
            raise InvalidArgument("the scan position was edited, belongs to another table, or is from a release before "
                                  "0.8.0", advice="a scan from the first row")

    def require_key_of(self, schema: Schema) -> None:
        """Raise InvalidArgument unless the last key is a primary key of this schema."""
        try:
            if self.last_key is not None:
                decode_key(schema, self.last_key)
        except CorruptionError as error:
            raise InvalidArgument("the scan position belongs to a table with a different primary key: "
                                  f"{error.detail}") from None

    def require_same_scan(self, *, has_same_snapshot: bool, is_descending: bool) -> None:
        """Raise InvalidArgument if a resumed scan asks for another snapshot or direction than this position has."""
        if not has_same_snapshot:
            raise InvalidArgument("a resumed scan must use the snapshot of its position, but a different snapshot "
                                  "was requested",
                                  advice="resume() without set_snapshot(), set_diff() and set_read_mode()")
        if is_descending != self.is_descending:
            raise InvalidArgument("a resumed scan must keep the direction of its position",
                                  advice="resume() without ordered()")

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (str(self),)


def not_ordered() -> InvalidArgument:
    return InvalidArgument("this scan cannot be resumed, because it is not ordered",
                           advice="ordered() before opening the scanner")


def _checksum(text: str) -> str:
    return f"{zlib.crc32(text.encode()):08x}"
