"""--tserver_enforce_access_control: rows are read and written only with a master's token for that user and table.

- A token that is missing, expired or meant for another user or table gets an error after which the client fetches a new
  one. A missing privilege is a final error.
- A column counts as read if the scan projects it, filters by it or is ordered by it. A row count reads all columns.
- Only a scan's first RPC is checked. Its scanner then belongs to that user.
- A write with an expectation or an increment returns stored values, so it counts as reading all columns. A statement's
  write reads only the columns that it expects.
- Unless the flag is given, it is on while a master has a policy. A server that authenticates its clients serves only
  superusers and servers until it knows that, and while it cannot verify tokens.
May not touch: files. Runs on the event loop.
"""
import random
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from consensus.transport.codes import TabletRefusal
from kudu_servers.base.access import Access
from kudu_servers.security.keyring import Keyring
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.common.limits import KIB
from kudu_storage.common.protos import message_class, pb
from kudu_storage.errors import AuthenticationRefused
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.services import CallRefused, Handler, Request, Service, parse_message, wrapped
from kudu_storage.table.wire_conditions import ONLY_ATOMIC, parse_expected_rows
from kudu_storage.tablet.replica.replicated import Proposal

ENFORCES: Final = "tserver_enforce_access_control"
_RENEW: Final = RpcCode.ERROR_INVALID_AUTHORIZATION_TOKEN
_ORDERED: Final = 2         # of kudu.OrderMode
_IS_DELETED: Final = 18     # of kudu.DataType
# For each method, the request field that describes a new read. Empty means the request itself.
_READS: Final = {"Scan": "new_scan_request", "Checksum": "new_request", "SplitKeyRange": ""}
# The operations that need each privilege, as bit masks indexed by operation type.
_INSERTS, _UPDATES, _DELETES = (
    sum(1 << number for name, number in pb.RowOperationsPB.Type.items() if name.startswith(verbs))
    for verbs in (("INSERT", "UPSERT"), ("UPDATE", "UPSERT"), ("DELETE",)))


class TableAccess:
    """Checks the tokens of reads and writes.

    Args:
        running: the tablet of an id; raises TabletRefusal.
        invalid_ratio: for tests, the fraction of valid tokens that are rejected.
    """

    def __init__(self, keyring: Keyring, access: Access, running: Callable[[str], ReplicatedTablet],
                 invalid_ratio: float = 0.0) -> None:
        self._keyring, self._access, self._running, self._invalid_ratio = keyring, access, running, invalid_ratio

    def check_write(self, request: Request, write: Proposal, tablet: ReplicatedTablet) -> None:
        """Check the token, or raise CallRefused. Each operation is checked later, when the rows are decoded."""
        may = self._privilege(request, asked := parse_message(pb.WriteRequestPB, request), tablet)
        if not (may.insert_privilege or may.update_privilege or may.delete_privilege):
            raise _refused("not authorized to write: the user has none of the privileges INSERT, UPDATE and DELETE",
                           RpcCode.FATAL_UNAUTHORIZED)
        if write.conditions not in (None, ONLY_ATOMIC) and not _may_read_all(may, tablet) \
                and not _expects_only(_readable(may, tablet), asked, write):
            raise _refused("conditional writes and increments need the privilege to scan all columns",
                           RpcCode.FATAL_UNAUTHORIZED)
        write.forbidden = ((0 if may.insert_privilege else _INSERTS) | (0 if may.update_privilege else _UPDATES)
                           | (0 if may.delete_privilege else _DELETES))

    def check_watch(self, request: Request, asked: pb.WatchTabletsRequestPB,
                    tablets: Sequence[ReplicatedTablet]) -> None:
        """Check that the user may read all columns of the tablets, as a diff scan requires. Raises CallRefused."""
        for tablet in {tablet.superblock.table_id: tablet for tablet in tablets}.values():
            if not _may_read_all(self._privilege(request, asked, tablet), tablet):
                raise _refused(f"not authorized to {request.method}: a change stream needs the privilege SELECT on all "
                               "columns", RpcCode.FATAL_UNAUTHORIZED)

    def check_leader_call(self, request: Request, asked: pb.TabletRequestPB, tablet: ReplicatedTablet) -> None:
        """Check the token of an RPC of TabletService. Raises CallRefused."""
        may = self._privilege(request, asked, tablet)
        may_write = may.insert_privilege or may.update_privilege or may.delete_privilege
        needs, is_granted = {"GetStatistics": ("", True), "ExpireRows": (", and DELETE", may.delete_privilege)}.get(
            request.method, (", and one to write", may_write))
        if not (is_granted and _may_read_all(may, tablet)):
            raise _refused(f"not authorized to {request.method}: it needs the privilege SELECT on all columns{needs}",
                           RpcCode.FATAL_UNAUTHORIZED)

    def guarded(self, handlers: dict[str, Handler]) -> dict[str, Handler]:
        """Return the scan service's handlers with token checks in front of them."""
        return {**handlers, **{method: self._guard(method, handlers[method]) for method in _READS}}

    def _guard(self, method: str, handler: Handler) -> Handler:
        request_type, field = message_class(f"kudu.tserver.{method}RequestPB"), _READS[method]

        def checked(request: Request) -> Any:
            message = parse_message(request_type, request)
            is_ksck = method == "Checksum" and self._access.is_superuser(request.peer.user)
            if not is_ksck and (not field or message.HasField(field)):
                try:
                    self._check_read(request, getattr(message, field) if field else message)
                except TabletRefusal as refusal:    # not left to the handler: the tablet may run by then
                    response: Any = message_class(f"kudu.tserver.{method}ResponsePB")()
                    refusal.fill(response.error)
                    return response.SerializeToString()
            return handler(request)

        return checked

    def _check_read(self, request: Request, asked: Any) -> None:
        tablet = self._running(asked.tablet_id[:KIB].decode(errors="replace"))
        may = self._privilege(request, asked, tablet)
        if may.scan_privilege:
            return
        columns, allowed = tablet.superblock.schema.columns, _readable(may, tablet)
        for read, reason in (_split_by if request.method == "SplitKeyRange" else _scanned)(asked, columns):
            if denied := read - allowed:
                raise _refused(f"not authorized to {request.method}: {reason}the user lacks the privilege SELECT on "
                               f"column {min(map(repr, denied)):.300}", RpcCode.FATAL_UNAUTHORIZED)

    def _privilege(self, request: Request, message: pb.WriteRequestPB | pb.NewScanRequestPB | pb.SplitKeyRangeRequestPB
                   | pb.WatchTabletsRequestPB | pb.TabletRequestPB, tablet: ReplicatedTablet) -> pb.TablePrivilegePB:
        """Verify the request's token, and return the privileges that it grants."""
        if not message.HasField("authz_token"):
            raise _refused("no authorization token presented")
        if self._keyring.tokens is None:        # access control was turned on a moment ago
            raise _refused("this server has no keys to verify tokens yet", RpcCode.ERROR_UNAVAILABLE)
        try:
            granted: pb.AuthzTokenPB = self._keyring.tokens.read(message.authz_token, _RENEW).authz
        except AuthenticationRefused as error:
            raise _refused(f"authz token verification failure: {error.detail}", error.code or _RENEW) from None
        if granted.username != request.peer.user:
            raise _refused("invalid authorization token presented")
        if self._invalid_ratio and random.random() < self._invalid_ratio:
            raise _refused("INJECTED FAILURE")      # Kudu's text, which tests of clients look for
        if granted.table_privilege.table_id.encode() != tablet.superblock.table_id:
            raise _refused("authorization token is for the wrong table ID")
        return granted.table_privilege


def withheld(service: Service, access: Access, why: str) -> Service:
    """Return a service that tells ordinary users to try again later."""
    def serve(handler: Callable[[Any], Any], call: Any) -> Any:
        if not access.is_trusted(call.peer.user):
            raise CallRefused(f"Service unavailable: {why}", code=RpcCode.ERROR_UNAVAILABLE)
        return handler(call)

    return wrapped(service, lambda _, handler: partial(serve, handler))


def _may_read_all(may: pb.TablePrivilegePB, tablet: ReplicatedTablet) -> bool:
    return may.scan_privilege or len(_readable(may, tablet)) == len(tablet.superblock.schema.columns)


def _readable(may: pb.TablePrivilegePB, tablet: ReplicatedTablet) -> set[str]:
    """Return the columns that have a privilege of their own to be scanned."""
    ids = {column_id for column_id, column in may.column_privileges.items() if column.scan_privilege}
    return {column.name for column in tablet.superblock.schema.columns if column.id in ids}


def _expects_only(names: set[str], asked: pb.WriteRequestPB, write: Proposal) -> bool:
    """Whether the write is a statement's, and its verdicts can show only these columns."""
    expected = parse_expected_rows(write.conditions)
    allowed = {place for place, column in enumerate(asked.schema.columns) if column.name in names}
    return expected is not None and allowed.issuperset(expected.columns)


def _scanned(asked: pb.NewScanRequestPB, columns: Sequence[pb.ColumnSchemaPB]) -> Iterator[tuple[set[str], str]]:
    """Yield the columns that a scan reads. Those that it does not name come with the reason."""
    projected, everything = asked.projected_columns, {column.name for column in columns}
    if not projected:
        yield everything, "a scan without columns, such as count(*), counts as reading all columns, and "
    elif any(column.type == _IS_DELETED for column in projected):
        yield everything, "a diff scan, as of a backup or a change stream, counts as reading all columns, and "
    elif any(column.HasField("id") for column in projected):
        yield everything, "a scan that gives column IDs counts as reading all columns, and "
    else:
        yield {*(column.name for column in projected), *(predicate.column for predicate in asked.column_predicates),
               *(predicate.column.name for predicate in asked.DEPRECATED_range_predicates)}, ""
        if asked.order_mode == _ORDERED or asked.HasField("last_primary_key") or _has_bounds(asked):
            yield _key_of(columns), "a scan that is fault-tolerant, ordered or has key bounds reads the key, and "


def _split_by(asked: pb.SplitKeyRangeRequestPB, columns: Sequence[pb.ColumnSchemaPB]) -> Iterator[tuple[set[str], str]]:
    """Like _scanned(), for SplitKeyRange."""
    yield {column.name for column in asked.columns}, ""
    yield _key_of(columns), "the bounds of the parts are primary keys, and "


def _key_of(columns: Sequence[pb.ColumnSchemaPB]) -> set[str]:
    return {column.name for column in columns if column.is_key}


def _has_bounds(asked: pb.NewScanRequestPB) -> bool:
    return bool(asked.HasField("start_primary_key") or asked.HasField("stop_primary_key"))


def _refused(text: str, code: int = _RENEW) -> CallRefused:
    return CallRefused(f"Not authorized: {text}", code=code)
