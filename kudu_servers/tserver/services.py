"""Kudu's TabletServerService and TabletServerAdminService: validates requests and passes them on.

May not touch: files. Runs on the event loop.
"""
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final

from google.protobuf.message import Message

from consensus.raft.configuration import is_sound
from consensus.transport.codes import AppStatus, TabletError, TabletRefusal, set_error
from consensus.transport.configs import config_from
from kudu_servers.base.generic import printable
from kudu_servers.tablet_manager.manager import TabletManager
from kudu_servers.tablet_replica._native import WriteHandler
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tserver.authorization import TableAccess
from kudu_servers.tserver.reports import Reports, status_of
from kudu_servers.tserver.scans import ScanService
from kudu_storage.common.protos import enum_name, pb
from kudu_storage.errors import BadFrame, InvalidArgument, KuduStorageError, ReplicaPresent, Unsupported
from kudu_storage.fs.consensus_metadata import OPID_INDEX_NONE
from kudu_storage.fs.superblock import NOTHING_DURABLE, READY, STATES, from_message
from kudu_storage.rpc.proxy import typed_method
from kudu_storage.rpc.services import Handler, Request, Service, parse_message
from kudu_storage.tablet.replica.copy.rules import DELETED, TOMBSTONED
from kudu_storage.tablet.replica.replicated.admission import why_too_large

_log = logging.getLogger(__name__)


def write_handler(running: Callable[[str], ReplicatedTablet], access: TableAccess | None = None) -> Handler:
    """Return the native handler of Write. `running` returns the tablet with an id, or raises TabletRefusal."""
    return WriteHandler(running, None if access is None else access.check_write).write


DATA: Final = "kudu.tserver.TabletServerService"
ADMIN: Final = "kudu.tserver.TabletServerAdminService"
# Supported TabletServerFeatures: predicates, padded times, quiescing, bloom filters; the columnar layout (5);
# and our own flags for ChangeService, descending scans, conditional writes and reads at the leader.
_ADMIN_FEATURES: Final = (1, 2, 3, 6)
_DATA_FEATURES: Final = (*_ADMIN_FEATURES, 5, pb.WatchTabletsRequestPB.FEATURE, pb.ScanOrderPB.DESCENDING_SCANS,
                         *pb.WriteConditionsPB.Feature.values(), pb.LeaderReadPB.LEADER_READS)
_NO_TRANSACTIONS: Final = "this server does not support multi-row transactions"
_Fill = Callable[[Any, Any], Awaitable[None]]


class TabletServices:
    """Both services of one server."""

    def __init__(self, manager: TabletManager, reports: Reports, scans: ScanService) -> None:
        self._manager, self._reports, self._scans = manager, reports, scans
        self._endpoint = manager.host.shared.endpoint

    def data(self, access: TableAccess | None = None) -> Service:
        """Return the service for clients. `access` checks their authorization tokens."""
        reads = self._scans.handlers()
        return Service(DATA, {"Ping": lambda _: b"", "Write": write_handler(self._manager.running, access),
                              "ListTablets": self._handler(DATA, "ListTablets", self._list_tablets),
                              **(access.guarded(reads) if access else reads)}, _DATA_FEATURES)

    def admin(self) -> Service:
        """Return the service for masters and operators."""
        methods: dict[str, _Fill] = {
            "CreateTablet": self._create_tablet, "DeleteTablet": self._delete_tablet,
            "AlterSchema": self._alter_schema, "Quiesce": self._quiesce,
            "CoordinateTransaction": _refuse_transaction, "ParticipateInTransaction": _refuse_transaction}
        return Service(ADMIN, {name: self._handler(ADMIN, name, fill) for name, fill in methods.items()},
                       _ADMIN_FEATURES)

    def _handler(self, service: str, name: str, fill: _Fill) -> Handler:
        typed = typed_method(service, name)

        async def handle(request: Request) -> bytes:
            message, response = parse_message(typed.request_type, request), typed.response_type()
            try:
                self._check_destination(name, printable(getattr(message, "dest_uuid", b"")[:80]))
                await fill(message, response)
            except TabletRefusal as refusal:
                refusal.fill(response.error)
            except ReplicaPresent as error:
                set_error(response.error, TabletError.TABLET_ALREADY_EXISTS, AppStatus.ALREADY_PRESENT, error.detail)
            except (KuduStorageError, OSError) as error:
                set_error(response.error, TabletError.UNKNOWN_ERROR, status_of(error), printable(str(error)))
            return bytes(response.SerializeToString())

        return handle

    def _check_destination(self, method: str, uuid: str) -> None:
        if uuid not in ("", self._endpoint.uuid):
            raise TabletRefusal(TabletError.WRONG_SERVER_UUID, AppStatus.INVALID_ARGUMENT,
                                f"{method}: Wrong destination UUID requested. Local UUID: {self._endpoint.uuid}. "
                                f"Requested UUID: {uuid}")

    async def _list_tablets(self, message: pb.ListTabletsRequestPB, response: pb.ListTabletsResponsePB) -> None:
        await self._reports.measure()
        self._reports.fill_list(response, with_schemas=message.need_schema_info)

    async def _create_tablet(self, message: pb.CreateTabletRequestPB, _: Message) -> None:
        superblock = _new_superblock(message)
        message.config.opid_index = OPID_INDEX_NONE
        try:
            config = config_from(message.config, self._endpoint.names)
            if not is_sound(config) or all(peer.peer_id != self._endpoint.me for peer in config.peers):
                raise BadFrame("the Raft configuration must have a voter, list each peer once, and include this server")
        except BadFrame as error:
            raise TabletRefusal(TabletError.INVALID_CONFIG, AppStatus.INVALID_ARGUMENT, str(error)) from None
        await self._manager.create(superblock, message.config)

    async def _delete_tablet(self, message: pb.DeleteTabletRequestPB, _: Message) -> None:
        state = enum_name(STATES, message.delete_type) if message.HasField("delete_type") else "none"
        if state not in (DELETED, TOMBSTONED):
            raise InvalidArgument(f"delete_type must be {DELETED} or {TOMBSTONED}, not {state}")
        has_bound = message.HasField("cas_config_opid_index_less_or_equal")
        await self._manager.delete(printable(message.tablet_id), state,
                                   message.cas_config_opid_index_less_or_equal if has_bound else None,
                                   printable(message.reason))

    async def _alter_schema(self, message: pb.AlterSchemaRequestPB, response: pb.AlterSchemaResponsePB) -> None:
        response.timestamp = await self._manager.running(printable(message.tablet_id)).alter_schema(message)

    async def _quiesce(self, message: pb.QuiesceTabletServerRequestPB,
                       response: pb.QuiesceTabletServerResponsePB) -> None:
        if message.HasField("quiesce"):
            if message.quiesce != self._scans.quiescing:
                _log.info("the tablet server has %s quiescing", "started" if message.quiesce else "stopped")
            self._scans.quiescing = message.quiesce
            self._manager.quiesce(message.quiesce)
        response.is_quiescing = self._scans.quiescing
        if message.return_stats:
            response.num_leaders = sum(tablet.is_leader for tablet in self._manager.tablets())
            response.num_active_scanners = self._scans.active_count


async def _refuse_transaction(*_: Message) -> None:
    raise Unsupported(_NO_TRANSACTIONS)


def _new_superblock(message: pb.CreateTabletRequestPB) -> pb.TabletSuperBlockPB:
    """Return the superblock of a new replica. Raises Unsupported or TabletRefusal."""
    if message.table_type:
        raise Unsupported(_NO_TRANSACTIONS)
    superblock = pb.TabletSuperBlockPB(
        table_id=message.table_id, tablet_id=message.tablet_id, table_name=printable(message.table_name),
        schema=message.schema, schema_version=0, partition=message.partition,
        partition_schema=message.partition_schema, last_durable_mrs_id=NOTHING_DURABLE, tablet_data_state=READY,
        supports_live_row_count=True, extra_config=message.extra_config,
        dimension_label=printable(message.dimension_label) if message.HasField("dimension_label") else None)
    try:
        schema = from_message(superblock).schema
        if (too_large := why_too_large(schema)) is not None:
            raise InvalidArgument(too_large)
        if not schema.key_column_count:
            raise InvalidArgument("the schema has no key column")
        if not all(column.HasField("id") for column in message.schema.columns):
            raise InvalidArgument("the schema has no column IDs")
    except KuduStorageError as error:
        raise TabletRefusal(TabletError.INVALID_SCHEMA, AppStatus.INVALID_ARGUMENT,
                            f"Invalid Schema: {error}") from None
    return superblock
