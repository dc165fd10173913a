"""The exception hierarchy.

Each class says who is at fault (`fault`: "ours", "caller", "peer" or "disk") and whether a retry can succeed (`retry`).
Branch on the class or on `kind`, never on the message. A class also derives from the matching built-in exception, if
there is one.

A message says where the error happened, what happened, what is still intact, and, after "try:", what to do next.
"""
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Literal, NamedTuple

Fault = Literal["ours", "caller", "peer", "disk"]


class KuduStorageError(Exception):
    """The base class of all errors of this package.

    Args:
        detail: What happened, without the location.
        path: The file or directory concerned.
        segment: The sequence number of the log segment concerned.
        offset: The byte offset in the file at which the problem starts.
        intact: A phrase that says what can still be trusted.
        advice: A phrase that says what to do next.
    """

    kind: ClassVar[str] = "error"
    """A name for the class of the error, for programs and logs."""
    fault: ClassVar[Fault] = "ours"
    """Whose fault the error is."""
    retry: ClassVar[bool] = False
    """Whether the same call can succeed later."""
    fields: ClassVar[tuple[str, ...]] = ("path", "segment", "offset", "intact", "advice")
    """The keyword arguments of the constructor, which are attributes too."""

    def __init__(self, detail: str, *, path: str | None = None, segment: int | None = None, offset: int | None = None,
                 intact: str | None = None, advice: str | None = None) -> None:
        super().__init__(detail)
        self.detail = detail
        self.path = path            # behind __init__: an ImportError has a path of its own, and forgets it there
        self.segment = segment
        self.offset = offset
        self.intact = intact
        self.advice = advice

    def __str__(self) -> str:
        place = self.path or ("" if self.segment is None else f"segment wal-{self.segment:09d}")
        if self.offset is not None:
            place = f"{place} offset {self.offset}".strip()
        text = f"{place}: {self.detail}" if place else self.detail
        if self.intact:
            text += f"; {self.intact}"
        if self.advice:
            text += f"; try: {self.advice}"
        return text

    def __reduce__(self) -> tuple[object, ...]:
        fields = {name: getattr(self, name) for name in self.fields}
        return (_rebuild, (type(self), self.detail, fields), self._state())

    def _state(self) -> dict[str, object]:
        """For pickles and copies: what was said later as well, notes and the system's error number."""
        number = getattr(self, "errno", None)
        return vars(self) if number is None else {**vars(self), "errno": number}


def _rebuild(cls: type[KuduStorageError], detail: str, fields: dict[str, object]) -> KuduStorageError:
    return cls(detail, **fields)  # type: ignore[arg-type]


# -- the caller's fault ------------------------------------------------------------------------------------------------
class InvalidArgument(KuduStorageError, ValueError):
    """An argument is invalid, regardless of the state of the system."""

    kind = "invalid_argument"
    fault: ClassVar[Fault] = "caller"


class DirectoryOutdated(InvalidArgument):
    """A directory may not write under its archive's name, because another has gone on there or it is another service's.
    """

    kind = "directory_outdated"


class WrongType(InvalidArgument, TypeError):
    """An argument has the wrong type."""


class OutOfRange(InvalidArgument, OverflowError):
    """A value is outside the range of its column."""


class Choice(NamedTuple):
    """A possible value of an option, and the condition under which it is the right one."""

    value: object
    meaning: str = ""


class RowFileError(InvalidArgument):
    """A row file is malformed or ambiguous. Ambiguous content is never guessed.

    Args:
        line: The line on which the row begins, counted from 1.
        column: The table column concerned.
        option: The read option that resolves the problem, if there is one.
        choices: The possible values of that option.
    """

    kind = "row_file"
    fields = (*KuduStorageError.fields, "line", "column", "option", "choices")

    def __init__(self, detail: str, *, line: int | None = None, column: str | None = None, option: str = "",
                 choices: Sequence[Choice] = (), **place: Any) -> None:
        if choices and "advice" not in place:
            place["advice"] = ", or ".join(f"{option}={choice.value!r}{choice.meaning and f' if {choice.meaning}'}"
                                          for choice in choices)
        super().__init__(detail, **place)
        self.line = line
        self.column = column
        self.option = option
        self.choices = tuple(choices)

    def __str__(self) -> str:
        text = super().__str__()
        if self.line is None:
            return text
        return f"{self.path} line {self.line}{text[len(self.path):]}" if self.path else f"line {self.line}: {text}"


class NotFound(KuduStorageError, FileNotFoundError):
    """The named file, tablet, table or column does not exist."""

    kind = "not_found"
    fault: ClassVar[Fault] = "caller"

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class Unsupported(KuduStorageError, NotImplementedError):
    """This version does not support a feature, such as arrays or a newer feature flag."""

    kind = "unsupported"
    fault: ClassVar[Fault] = "caller"


class MissingKey(KuduStorageError):
    """The files are encrypted, and their key was not given or is not available."""

    kind = "missing_key"
    fault: ClassVar[Fault] = "caller"


class WrongKey(MissingKey):
    """The files were encrypted with another key than the given one."""

    kind = "wrong_key"


class MissingExtra(KuduStorageError, ImportError):
    """An optional package that the operation needs is not installed."""

    kind = "missing_extra"
    fault = "caller"


class PackageShadowed(KuduStorageError, ImportError):
    """Another package with the name of one of ours comes first on `sys.path`."""

    kind = "package_shadowed"
    fault = "caller"


class ReadOnly(KuduStorageError, PermissionError):
    """An object that was opened with `read_only=True` cannot be modified."""

    kind = "read_only"
    fault = "caller"

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class CalledWithin(KuduStorageError, RuntimeError):
    """A call would wait for its own thread: it came from a finalizer, a signal handler or inside a transaction."""

    kind = "called_within"
    fault = "caller"
    retry = True


class OutcomeUnknown(KuduStorageError):
    """A write may or may not have taken effect: a shared directory's owner ended, or its session was given up."""

    kind = "outcome_unknown"
    fault = "peer"


# -- the disk's fault --------------------------------------------------------------------------------------------------
class CorruptionError(KuduStorageError, ValueError):
    """Stored data is corrupt. The subclasses distinguish the kinds of corruption."""

    kind = "corruption"
    fault: ClassVar[Fault] = "disk"


class BadChecksum(CorruptionError):
    """The CRC-32C of the data does not match the stored checksum."""

    kind = "bad_checksum"


class BadFormat(CorruptionError):
    """The data cannot be parsed, although it passes its checksum or has none."""

    kind = "bad_format"


class ForeignFile(CorruptionError):
    """The file's magic number shows that it is another kind of file."""

    kind = "foreign_file"


class NewerVersion(CorruptionError, NotImplementedError):
    """The data uses a format version or an incompatible feature of a newer release."""

    kind = "newer_version"


class Truncated(CorruptionError):
    """The file is shorter than its own contents say it should be."""

    kind = "truncated"


class TornTail(Truncated):
    """A crash left the last entry of an unclosed segment incomplete. Opening the log for writing truncates it."""

    kind = "torn_tail"


class LimitExceeded(CorruptionError):
    """A length read from disk or the network exceeds its limit. Nothing was allocated for it."""

    kind = "limit_exceeded"


class MissingSegment(CorruptionError):
    """The sequence numbers of the segments present are not consecutive."""

    kind = "missing_segment"


class DeletedSegment(MissingSegment, NotFound):
    """A segment of an open log was deleted by something other than log GC."""

    kind = "deleted_segment"


class BlankSegment(CorruptionError):
    """A segment file starts with zeros: it was preallocated and never used, or its start was lost."""

    kind = "blank_segment"


class RenamedSegment(CorruptionError):
    """A segment file's name and its header disagree about the sequence number, or two files claim the same one."""

    kind = "renamed_segment"


class MissingOperations(CorruptionError):
    """The log has a gap: some operation indexes are in no segment."""

    kind = "missing_operations"


class Contradiction(CorruptionError):
    """Two records contradict each other, such as a COMMIT of an insert for a row that already exists."""

    kind = "contradiction"


class OutdatedSuperblock(CorruptionError):
    """The tablet metadata is older than the log, as when data files are restored and later log segments are kept."""

    kind = "outdated_superblock"


class SchemaUntrusted(CorruptionError):
    """The schema in a segment header, which has no checksum, is confirmed by nothing else in the replica."""

    kind = "schema_untrusted"


class LossNotAccepted(CorruptionError):
    """A repair or a restore may lose data, and was not told to go on without it. `losses` says what would be lost."""

    kind = "loss_not_accepted"
    fields = (*KuduStorageError.fields, "losses")

    def __init__(self, detail: str, *, losses: Sequence[str] = (), **place: Any) -> None:
        super().__init__(detail, **place)
        self.losses = tuple(losses)


class DiskError(KuduStorageError, OSError):
    """A file system operation failed with an I/O error."""

    kind = "io_error"
    fault = "disk"
    retry = True

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class PermissionDenied(DiskError, PermissionError):
    """A directory cannot be searched, so it is unknown whether a file exists."""


# -- block stores ------------------------------------------------------------------------------------------------------
class NoSuchBlock(KuduStorageError, LookupError):
    """A block is in no data directory: it was deleted, or never became durable."""

    kind = "no_such_block"
    fault = "disk"

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class DirectoryFailed(DiskError):
    """The data directory named by `path` has failed. Tablets with data there fail; the others keep running."""

    kind = "directory_failed"
    retry = False


class DirectoryLocked(KuduStorageError, OSError):
    """Another process, or another object of this one, has a data directory open for writing."""

    kind = "directory_locked"
    fault = "caller"
    retry = True

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


# -- the log -----------------------------------------------------------------------------------------------------------
class LogError(KuduStorageError):
    """The base class of errors about the state of a write-ahead log."""

    kind = "log"
    fault: ClassVar[Fault] = "caller"


class LogBackpressure(LogError):
    """The log's queue is full because the disk is slower than the appends. Nothing was appended."""

    kind = "log_backpressure"
    retry = True


class LogPoisoned(LogError, OSError):
    """A write or fsync failed, so the log's in-memory state cannot be trusted. Reopen the log to continue."""

    kind = "log_poisoned"
    fault = "disk"

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class OutOfMemory(LogError, MemoryError):
    """There was not enough memory to write this entry and later ones. They are not in the log, which stays usable."""

    kind = "out_of_memory"
    retry = True


class NoSpace(LogError, OSError):
    """The disk is full. This entry and later ones are not in the log, which stays usable.

    In a block manager, this block and those committed with it are discarded, and other blocks are not affected.
    """

    kind = "no_space"
    fault = "disk"
    retry = True

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class LogClosed(LogError, ValueError):
    """The log was closed, or belongs to another process (it was opened before a fork)."""

    kind = "log_closed"


class LogLocked(LogError, OSError):
    """Another process, or another object of this one, has the log open for writing."""

    kind = "log_locked"
    retry = True

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class Collected(LogError, LookupError):
    """The requested index has been removed by log GC."""

    kind = "collected"

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class NotYetWritten(LogError, LookupError):
    """The requested index is past the end of the log."""

    kind = "not_yet_written"
    retry = True

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class WaitTimeout(LogError, TimeoutError):
    """A wait timed out. The awaited event may still happen."""

    kind = "timeout"
    fault = "disk"
    retry = True

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class RequestWithdrawn(WaitTimeout):
    """An append, or a request to the owner of a shared directory, had no effect, because its wait was given up."""

    kind = "request_withdrawn"


# -- the wire ----------------------------------------------------------------------------------------------------------
class RpcError(KuduStorageError):
    """The base class of errors in the communication between two processes."""

    kind = "rpc"
    fault: ClassVar[Fault] = "peer"


class BadFrame(RpcError, ValueError):
    """The peer sent data that violates the protocol. The connection is closed."""

    kind = "bad_frame"


class FrameTooLarge(BadFrame):
    """A frame, or a part of it, declares a size above its limit. Nothing was allocated for it."""

    kind = "frame_too_large"


class NegotiationFailed(RpcError, ConnectionError):
    """Connection negotiation failed, or one side closed the connection before it was complete.

    Args:
        code: The ErrorStatusPB.RpcErrorCodePB, if the peer sent one or a new authentication token would help.
    """

    kind = "negotiation_failed"
    fields = (*KuduStorageError.fields, "code")

    def __init__(self, detail: str, *, code: int | None = None, **place: Any) -> None:
        super().__init__(detail, **place)
        self.code = code

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class TlsRequired(NegotiationFailed):
    """One side requires encryption and the other does not offer it. No RPC was sent."""

    kind = "tls_required"
    fault = "caller"


class AuthenticationRefused(NegotiationFailed):
    """Authentication failed, or the two sides have no authentication mechanism in common."""

    kind = "authentication_refused"
    fault: ClassVar[Fault] = "caller"


class TokenRefused(AuthenticationRefused):
    """The authentication token has expired or is invalid. A retry with a new token may succeed.

    The master issues a new token to a client that connects without one.
    """

    kind = "token_refused"
    retry = True


class ServerNotTrusted(AuthenticationRefused):
    """The server did not prove that it belongs to the cluster. No tokens or RPCs were sent.

    Either no trusted CA has signed its certificate, or a third party intercepts the connection.
    """

    kind = "server_not_trusted"
    fault = "peer"


class KerberosUnavailable(AuthenticationRefused):
    """The server requires Kerberos, but this process has no valid ticket or lacks the package gssapi."""

    kind = "kerberos_unavailable"


class ConnectionLost(RpcError, ConnectionError):
    """The connection was closed or could not be established.

    `maybe_sent` is False if no byte of the RPC was passed to the kernel, so the peer cannot have received it.
    """

    kind = "connection_lost"
    retry = True
    fields = (*KuduStorageError.fields, "maybe_sent")

    def __init__(self, detail: str, *, maybe_sent: bool = False, **place: Any) -> None:
        super().__init__(detail, **place)
        self.maybe_sent = maybe_sent

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class HostUnknown(ConnectionLost):
    """The host's name cannot be resolved."""

    kind = "host_unknown"
    retry = False


class CallTimeout(RpcError, TimeoutError):
    """No response arrived before the RPC's deadline. If `maybe_sent` is True, the RPC may still take effect."""

    kind = "call_timeout"
    retry = True
    fields = (*KuduStorageError.fields, "maybe_sent")

    def __init__(self, detail: str, *, maybe_sent: bool = True, **place: Any) -> None:
        super().__init__(detail, **place)
        self.maybe_sent = maybe_sent

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class RpcBackpressure(RpcError):
    """Too many RPCs, or too many bytes, are in flight on this connection. This RPC was not sent."""

    kind = "rpc_backpressure"
    fault = "caller"
    retry = True


class ConnectionClosed(RpcError, ValueError):
    """This side had already closed the connection. The RPC was not sent."""

    kind = "connection_closed"
    fault = "caller"


class RemoteError(RpcError):
    """The peer responded with an ErrorStatusPB.

    Args:
        code: The ErrorStatusPB.RpcErrorCodePB. A number that this version does not know is preserved.
        extensions: Serialized application errors, by extension number (100 and up).
        unsupported_flags: The required feature flags that the peer does not support.
        original: The error of this package that the peer's handler raised, such as `NotLeader` or `Timeout`, with its
            attributes. It is None for other errors, and from other implementations or earlier releases.
    """

    kind = "remote_error"
    fields = (*KuduStorageError.fields, "code", "extensions", "unsupported_flags", "original")

    def __init__(self, detail: str, *, code: int, extensions: Mapping[int, bytes] | None = None,
                 unsupported_flags: tuple[int, ...] = (), original: KuduStorageError | None = None,
                 **place: Any) -> None:
        super().__init__(detail, **place)
        self.code = code
        self.extensions = dict(extensions or {})
        self.unsupported_flags = unsupported_flags
        self.original = original

    @property
    def maybe_applied(self) -> bool:
        """Whether the request may have taken effect, so that a retry could repeat it.

        It is False if the RPC did not run, or if the handler raised a replica's error that says so.
        """
        if isinstance(self.original, ReplicaError) and not isinstance(self.original, ResultUnavailable):
            return isinstance(self.original, Timeout) and self.original.maybe_applied
        return not isinstance(self, (ServerTooBusy, NoSuchMethod, RequestRefused))


class ServerTooBusy(RemoteError):
    """The peer's service queue was full, or the RPC timed out in it. The RPC did not run; back off and retry."""

    kind = "server_too_busy"
    retry = True


class ServerUnavailable(RemoteError):
    """The peer is starting, stopping or otherwise not serving. The RPC did not run."""

    kind = "server_unavailable"
    retry = True


class NoSuchMethod(RemoteError, LookupError):
    """The peer has no such service or method."""

    kind = "no_such_method"
    fault = "caller"

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class RequestRefused(RemoteError, ValueError):
    """The peer could not parse the request, or lacks a feature that it requires (`unsupported_flags`)."""

    kind = "request_refused"
    fault = "caller"


class CopyRefused(RpcError):
    """The source of a tablet copy rejected an RPC or sent an invalid response.

    Args:
        code: The TabletCopyErrorPB.Code, or None if the response itself was invalid.
    """

    kind = "copy_refused"
    fields = (*KuduStorageError.fields, "code")

    def __init__(self, detail: str, *, code: int | None = None, **place: Any) -> None:
        super().__init__(detail, **place)
        self.code = code


class CopySessionLost(CopyRefused):
    """The source no longer has the tablet copy session, or a file of it. A new session reuses what was copied."""

    kind = "copy_session_lost"
    retry = True


# -- the tablet --------------------------------------------------------------------------------------------------------
class TabletError(KuduStorageError):
    """The base class of errors about the state of a tablet or its rows."""

    kind = "tablet"
    fault: ClassVar[Fault] = "caller"


class TabletClosed(TabletError, ValueError):
    """The tablet was closed, or belongs to another process (it was opened before a fork)."""

    kind = "tablet_closed"


class TabletFailed(TabletError, OSError):
    """A logged operation could not be applied, so the in-memory state cannot be trusted. Reopen the tablet."""

    kind = "tablet_failed"
    fault = "disk"

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class ViewOutdated(TabletError, LookupError):
    """The tablet's writer replaced files that a read-only view still needs. Call refresh() to read the new ones."""

    kind = "view_outdated"
    retry = True

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class ReplicaPresent(TabletError, FileExistsError):
    """A replica of the tablet already exists here, and a tablet copy must not replace it."""

    kind = "replica_present"

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class ReplicaNewer(ReplicaPresent):
    """The local replica has a newer term than the source of the tablet copy, and may have voted in it."""

    kind = "replica_newer"


class SessionFull(TabletError):
    """The session's buffer is full, so the operation was not accepted. Flush the session."""

    kind = "session_full"
    retry = True


class RowsNotWritten(TabletError):
    """A tablet was closed, and operations buffered in its sessions could not be written.

    `__cause__` holds the underlying error.

    Args:
        count: The number of operations that were not written.
        why: The reason, as text.
    """

    kind = "rows_not_written"

    def __init__(self, count: int, why: str) -> None:
        self.count = count
        self.why = why
        super().__init__(f"{count} row operations of sessions that were not flushed are not written: {why}",
                         intact="all other operations were written",
                         advice="flush() or discard() sessions before they are dropped or the tablet is closed")

    def __reduce__(self) -> tuple[object, ...]:
        return (type(self), (self.count, self.why), self._state())


class MemoryBackpressure(TabletError, TimeoutError):
    """The process's tablets are at their memory budget, and flushes did not free memory in time.

    The operation is not in the log. A session keeps it for its next flush.
    """

    kind = "memory_backpressure"
    fault = "disk"
    retry = True

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class SchemaMismatch(TabletError, ValueError):
    """The table was altered: the operations use columns that were dropped or now have another type.

    None of the operations is in the log. Create them again with the current schema.
    """

    kind = "schema_mismatch"


class RowError(TabletError):
    """One row operation was rejected. The other operations of its batch are not affected.

    Args:
        operation: The type of the operation, such as "insert" or "update".
        key: The row's primary key by column name, or None if the key is incomplete.
        reason: Why the operation was rejected.
        key_text: The key as text, of which the message shows only the ends if it is long. `key` has dates and times as
            numbers since 1970.
    """

    kind = "row"
    code: int = 4       # kudu.AppStatusPB.ErrorCode

    def __init__(self, operation: str, key: dict[str, object] | None, reason: str, *,
                 key_text: str | None = None) -> None:
        self.operation = operation
        self.key = key
        self.key_text = key_text or str(key)
        self.reason = reason
        shown = self.key_text if len(self.key_text) <= 500 else f"{self.key_text[:200]}...{self.key_text[-200:]}"
        super().__init__(f"{operation} of row {shown}: {reason}" if key is not None else f"{operation}: {reason}")

    @property
    def message(self) -> str:
        """The `reason`, under the name that the errors of a cluster's session use."""
        return self.reason

    def __reduce__(self) -> tuple[object, ...]:
        return (type(self), (self.operation, self.key, self.reason), self._state())


class RowExists(RowError):
    """An insert used a primary key that already exists."""

    kind = "row_exists"
    code = 6


class RowNotFound(RowError, LookupError):
    """An update or delete used a primary key that does not exist."""

    kind = "row_not_found"
    code = 1

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class RowImmutable(RowError):
    """An operation tried to change an immutable column."""

    kind = "row_immutable"
    code = 20


class RowInvalid(RowError, ValueError):
    """The operation is malformed: a key or required column has no value, or the key is too long."""

    kind = "row_invalid"


class ConditionFailed(RowError):
    """The row did not have the values that an update or delete expected, and was not changed.

    Args:
        current: The values that the row had in the expected columns, by name.
    """

    kind = "condition_failed"
    code = 11

    def __init__(self, operation: str, key: dict[str, object] | None, reason: str,
                 current: dict[str, Any] | None = None, *, key_text: str | None = None) -> None:
        super().__init__(operation, key, f"{reason}; it has {current!r:.200}" if current else reason, key_text=key_text)
        self.reason = reason
        self.current = current or {}

    def __reduce__(self) -> tuple[object, ...]:
        return (type(self), (self.operation, self.key, self.reason, self.current), self._state())


class TransactionAborted(TabletError):
    """A transaction has ended without writing anything. It can be run again."""

    kind = "transaction_aborted"


class KuduBadStatus(TabletError):
    """The base class of RowErrors and ClusterError, under its name in kudu-python."""

    kind = "bad_status"
    status = "IO error"
    """Kudu's name for the status, such as "Timed out". Kudu reports rejected rows as "IO error"."""
    code = 5
    """The status as a kudu.AppStatusPB.ErrorCode number."""


class RowErrors(KuduBadStatus):
    """Some operations of a write were rejected. All the others were applied, so a timeout is never this error.

    Args:
        errors: The row errors, up to the number that is kept.
        count: The total number of rejected operations.
    """

    kind = "row_errors"

    def __init__(self, errors: Sequence[RowError], count: int) -> None:
        self.errors = tuple(errors)
        self.count = count
        first = f"; the first: {errors[0]}" if errors else ""
        super().__init__(f"{count} row operations were rejected{first}")

    def __reduce__(self) -> tuple[object, ...]:
        return (type(self), (self.errors, self.count), self._state())


# -- change streams ----------------------------------------------------------------------------------------------------
class InvalidCheckpoint(InvalidArgument):
    """The text is not an intact checkpoint of a change stream, or the checkpoint belongs to another table."""

    kind = "invalid_checkpoint"


class CheckpointExpired(KuduStorageError, LookupError):
    """The table's history no longer reaches back to the checkpoint. The consumer must begin again with a snapshot."""

    kind = "checkpoint_expired"
    fault: ClassVar[Fault] = "caller"


class HistoryDiverged(CheckpointExpired):
    """A table has lost writes that a checkpoint, a backup or a copy relies on, as after a physical restore or an unsafe
    repair. Its changes since then do not describe the loss, so the consumer must begin again with a snapshot.
    """

    kind = "history_diverged"


# -- clusters ----------------------------------------------------------------------------------------------------------
class ClusterError(KuduBadStatus):
    """A cluster returned an error, or none of its servers responded.

    The attribute `repeated` is True if an earlier attempt, whose response was lost, may have taken effect.
    """

    kind = "cluster"
    fields = (*KuduStorageError.fields, "status", "code")

    def __init__(self, detail: str, *, status: str = "Unknown error", code: int = 999, **place: Any) -> None:
        super().__init__(detail, **place)
        self.status = status
        self.code = code
        self.repeated = False

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class KuduNotFound(ClusterError, NotFound):
    """The cluster has no table, tablet or column of that name."""

    kind = "cluster_not_found"
    fault: ClassVar[Fault] = "caller"


class KuduNotSupported(ClusterError, Unsupported):
    """The cluster or this client does not support the requested operation."""

    kind = "cluster_unsupported"
    fault: ClassVar[Fault] = "caller"


class KuduInvalidArgument(ClusterError, InvalidArgument):
    """The client or the cluster rejected an argument as invalid."""

    kind = "cluster_invalid_argument"
    fault: ClassVar[Fault] = "caller"


class KuduTimedOut(ClusterError, TimeoutError):
    """The operation timed out. A write may have been applied, or may still be applied."""

    kind = "cluster_timed_out"
    fault = "peer"
    retry = True


class KuduNotAuthorized(ClusterError, PermissionError):
    """The user is not authorized for the operation, or could not be authenticated."""

    kind = "cluster_not_authorized"


class KuduAborted(ClusterError):
    """The cluster aborted the operation. It had no effect."""

    kind = "cluster_aborted"
    retry = True


# -- replicas ----------------------------------------------------------------------------------------------------------
class ReplicaError(KuduStorageError):
    """The base class of errors about the state of a Raft replica."""

    kind = "replica"
    fault: ClassVar[Fault] = "caller"


class NotLeader(ReplicaError):
    """This replica is not the leader, so the request was not applied. Retry on the leader.

    Args:
        leader: The leader's name, or None if this replica knows of no leader.
        address: The leader's address, if the configuration has one.
    """

    kind = "not_leader"
    retry = True
    fields = (*KuduStorageError.fields, "leader", "address")

    def __init__(self, detail: str = "this replica does not lead", *, leader: str | None = None, address: str = "",
                 **place: Any) -> None:
        where = f" at {address}" if address else ""
        place.setdefault("advice", f"ask {leader}{where}" if leader else "ask another replica")
        super().__init__(detail, **place)
        self.leader = leader
        self.address = address


class Aborted(ReplicaError):
    """The operation was not applied and never will be: it was rejected, or another leader's operation replaced it.

    Args:
        replaced_by: The OpId (term, index) of the replacing operation, or None if the operation was rejected.
    """

    kind = "aborted"
    retry = True
    fields = (*KuduStorageError.fields, "replaced_by")

    def __init__(self, detail: str, *, replaced_by: tuple[int, int] | None = None, **place: Any) -> None:
        super().__init__(detail, **place)
        self.replaced_by = replaced_by


class Timeout(ReplicaError, TimeoutError):
    """A request to a Raft replica timed out.

    Args:
        maybe_applied: Whether the request may have been applied, or may still be applied.
    """

    kind = "replica_timeout"
    retry = True
    fields = (*KuduStorageError.fields, "maybe_applied")

    def __init__(self, detail: str, *, maybe_applied: bool = True, **place: Any) -> None:
        super().__init__(detail, **place)
        self.maybe_applied = maybe_applied

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class ResultUnavailable(ReplicaError):
    """The request was applied, but its result cannot be delivered: it is not plain data, or is no longer kept."""

    kind = "result_unavailable"


class SnapshotIncomplete(ReplicaError):
    """A follower's response to its leader: it has received only `offset` bytes of a snapshot's files."""

    kind = "snapshot_incomplete"
    retry = True


class RequestDenied(ReplicaError, ValueError):
    """The group does not allow this configuration change, leadership transfer or operation. Nothing was changed.

    Args:
        reason: The violated rule: the name of a consensus.raft.Refusal, "OLD_VERSION", "NO_QUORUM",
            "NOT_PROMOTABLE" or "NOT_ADMIN".
        is_temporary: Whether the same call can succeed later without an operator. A client's calls wait for that.
    """

    kind = "request_denied"
    fields = (*KuduStorageError.fields, "reason")
    is_temporary = False        # An error that an earlier release has pickled lacks it.

    def __init__(self, detail: str, *, reason: str = "", is_temporary: bool = False, **place: Any) -> None:
        super().__init__(detail, **place)
        self.reason, self.is_temporary = reason, is_temporary


class ProposalsFull(ReplicaError):
    """Too many bytes of proposals are waiting for the log. The proposal was not accepted."""

    kind = "proposals_full"
    retry = True


class ReplicaFailed(ReplicaError, OSError):
    """The replica stopped because its disk failed or its data is corrupt. It does not vote or lead until reopened."""

    kind = "replica_failed"
    fault = "disk"

    def __str__(self) -> str:
        return KuduStorageError.__str__(self)


class StateDiverged(ReplicaError):
    """An operation had another outcome on this member than on the majority, so the member has stopped.

    Args:
        index: The log index of the first operation that differs.
    """

    kind = "state_diverged"
    fields = (*KuduStorageError.fields, "index")

    def __init__(self, detail: str, *, index: int = 0, **place: Any) -> None:
        super().__init__(detail, **place)
        self.index = index


class ReplicaClosed(ReplicaError, ValueError):
    """The replica was closed, or not opened yet."""

    kind = "replica_closed"


class WrongLoop(ReplicaError, RuntimeError):
    """A replica or asyncio client was used outside the thread or event loop it was started in. Nothing was done.

    From other threads, use `replica.threadsafe`.
    """

    kind = "wrong_loop"


class WithinStateMachine(ReplicaError, RuntimeError):
    """The replica was called from inside apply() or snapshot(), which would deadlock. Nothing was done."""

    kind = "within_state_machine"


# -- our fault ---------------------------------------------------------------------------------------------------------
class ServerFailed(KuduStorageError):
    """A server of a local cluster failed to start or exited unexpectedly. The message includes the end of its log."""

    kind = "server_failed"
    fault = "peer"


class InternalError(KuduStorageError):
    """A bug in this package. The package itself never catches this error."""

    kind = "internal"
