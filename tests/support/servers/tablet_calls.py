"""A master's and a client's calls, made straight to one tablet server, ours or a real one.

Its tablets have the columns `key` (int64) and `value` (int64), and ids that are numbers.
"""
import struct
from collections.abc import Iterable, Sequence
from typing import Any

from support.waiting import WAIT_S, Seldom, until_result

from consensus.transport.addresses import split_address
from consensus.transport.codes import TabletError
from kudu_storage.common.protos import enum_name, pool
from kudu_storage.rpc import CallOptions, Channel, ConnectionOptions, Proxy
from kudu_storage.rpc.proxy import typed_method

SERVICES = {method.name: service for service in (
    "kudu.tserver.TabletServerService", "kudu.tserver.TabletServerAdminService", "kudu.tserver.TabletCopyService",
    "kudu.consensus.ConsensusService", "kudu.server.GenericService")
    for method in pool().FindServiceByName(service).methods}
COLUMNS = [{"name": "key", "type": "INT64", "is_key": True}, {"name": "value", "type": "INT64"}]
_UPSERT = struct.Struct("<BBqq")


def tablet_id(number: int) -> bytes:
    return b"%032x" % number


def code(response: Any) -> str | None:
    """The name of a response's TabletServerErrorPB.Code; None: it has no error."""
    return TabletError(response.error.code).name if response.HasField("error") else None


class Caller:
    def __init__(self, address: str, uuid: str, options: ConnectionOptions | None = None) -> None:
        self.uuid = uuid.encode()
        host, port = split_address(address)
        self.host_port = {"host": host, "port": port}
        self.channel = Channel(host, port, options)

    def request(self, method: str, /, **fields: Any) -> Any:
        request_type = typed_method(SERVICES[method], method).request_type
        if "dest_uuid" in request_type.DESCRIPTOR.fields_by_name:
            fields.setdefault("dest_uuid", self.uuid)
        return request_type(**fields)

    async def call(self, method: str, /, **fields: Any) -> Any:
        proxy = Proxy(self.channel, SERVICES[method])
        return (await proxy.call(method, self.request(method, **fields), CallOptions(timeout_s=WAIT_S))).message

    def creation(self, number: int, group: Sequence[Caller] = ()) -> dict[str, Any]:
        """The fields of a CreateTablet; by default this server is the only voter."""
        return {"table_id": b"a" * 32, "tablet_id": tablet_id(number), "table_name": "numbers", "partition": {},
                "schema": {"columns": [{**column, "id": at} for at, column in enumerate(COLUMNS)]},
                "partition_schema": {"range_schema": {}},
                "config": {"peers": [{"permanent_uuid": one.uuid, "member_type": "VOTER",
                                      "last_known_addr": one.host_port} for one in group or [self]]}}

    async def create(self, number: int, group: Sequence[Caller] = (), **fields: Any) -> str | None:
        return code(await self.call("CreateTablet", **{**self.creation(number, group), **fields}))

    async def delete(self, number: int, state: str = "TOMBSTONED", at_most: int | None = None) -> str | None:
        return code(await self.call("DeleteTablet", tablet_id=tablet_id(number), delete_type=f"TABLET_DATA_{state}",
                                    cas_config_opid_index_less_or_equal=at_most))

    async def copy(self, number: int, source: Caller, term: int = 1000) -> str | None:
        return code(await self.call("StartTabletCopy", tablet_id=tablet_id(number), copy_peer_uuid=source.uuid,
                                    copy_peer_addr=source.host_port, caller_term=term))

    async def votes(self, number: int, candidate: str, term: int, last: tuple[int, int] = (1, 1000)) -> bool:
        response = await self.call("RequestConsensusVote", tablet_id=tablet_id(number), candidate_term=term,
                                   candidate_uuid=candidate.encode() * 32, ignore_live_leader=True,
                                   candidate_status={"last_received": {"term": last[0], "index": last[1]}})
        return bool(response.vote_granted)

    async def try_write(self, number: int, keys: Iterable[int]) -> Any:
        rows = b"".join(_UPSERT.pack(5, 3, key, key * key) for key in keys)
        return await self.call("Write", tablet_id=tablet_id(number), schema={"columns": COLUMNS},
                               row_operations={"rows": rows})

    async def write(self, number: int, keys: range) -> None:
        """Once the tablet leads."""
        await until_result(lambda: self.try_write(number, keys), lambda response: code(response) is None)

    async def lead(self, number: int) -> None:
        """Until it has been elected, and has committed a write without rows."""
        seldom = Seldom()

        async def ask() -> Any:
            if seldom.is_due():
                await self.call("RunLeaderElection", tablet_id=tablet_id(number))
            return await self.try_write(number, ())

        await until_result(ask, lambda response: code(response) is None)

    async def try_count(self, number: int) -> Any:
        return await self.call("Checksum", call_seq_id=0,
                               new_request={"tablet_id": tablet_id(number), "projected_columns": COLUMNS})

    async def has_rows(self, number: int, count: int) -> None:
        """Until a scan finds so many."""
        await until_result(lambda: self.try_count(number),
                           lambda found: not code(found) and found.rows_checksummed == count)

    async def statuses(self) -> dict[int, Any]:
        listed = await self.call("ListTablets", need_schema_info=False)
        return {int(entry.tablet_status.tablet_id, 16): entry.tablet_status for entry in listed.status_and_schema}

    async def states(self) -> dict[int, str]:
        return {number: enum_name("kudu.tablet.TabletStatePB", status.state)
                for number, status in (await self.statuses()).items()}
