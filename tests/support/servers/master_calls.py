"""Calls to a master, ours or a real one; parts of its requests; and tablet servers that exist only as heartbeats."""
import random
import uuid
from typing import Any

from consensus.transport.addresses import split_address
from kudu_storage.common.protos import message_class
from kudu_storage.rpc import CallOptions, Channel, Proxy, Request, Server, Service, ServiceRegistry
from kudu_storage.rpc.proxy import typed_method
from kudu_storage.schema.row_codec import encode_row_operations
from kudu_storage.schema.schema import Schema

SERVICE = "kudu.master.MasterService"
SPLIT, LOWER, UPPER, ABOVE, UP_TO = 4, 6, 7, 8, 9       # kudu.RowOperationsPB.Type
COLUMNS = [{"name": "a", "type": "INT8", "is_key": True}, {"name": "b", "type": "STRING", "is_key": True},
           {"name": "c", "type": "INT16", "is_key": True}, {"name": "v", "type": "INT32", "is_nullable": True}]
_SCHEMA = Schema.from_pb(message_class("kudu.SchemaPB")(columns=COLUMNS))
_ORDERS = {"kudu.tserver.TabletServerAdminService": ("CreateTablet", "DeleteTablet", "AlterSchema"),
           "kudu.consensus.ConsensusService": ("GetConsensusState", "ChangeConfig", "RunLeaderElection")}

Fields = dict[str, Any]


def request(method: str, /, **fields: Any) -> Any:
    return typed_method(SERVICE, method).request_type(**fields)


def rows(*bounds: tuple[int, Fields]) -> Fields:
    """A RowOperationsPB of COLUMNS."""
    def cells(row: Fields) -> dict[int, bytes]:
        return {at: row[column.name].to_bytes(column.type.width_bytes, "little", signed=True)
                if column.type.width_bytes else row[column.name] for at, column in enumerate(_SCHEMA)
                if column.name in row}

    data, indirect = encode_row_operations([(kind, cells(row)) for kind, row in bounds], _SCHEMA)
    return {"rows": data, "indirect_data": indirect}


def named(columns: str) -> Fields:
    return {"columns": [{"name": name} for name in columns]}


def hashed(columns: str, buckets: int, seed: int = 0) -> Fields:
    return {**named(columns), "num_buckets": buckets, "seed": seed}


def step(kind: str, **fields: Any) -> Fields:
    return {"type": kind.upper(), kind: fields}


def random_range(luck: random.Random, columns: str, *, half_open: bool = False) -> list[tuple[int, Fields]]:
    values: Fields = {"a": [-128, -1, 0, 1, 2, 127], "b": [b"", b"\0", b"m"], "c": [-32768, 0, 7, 32767]}
    ends = sorted([luck.choice(values[name]) for name in columns] for _ in range(2))
    kinds = (LOWER, UPPER) if half_open else (luck.choice([LOWER, LOWER, ABOVE]), luck.choice([UPPER, UPPER, UP_TO]))
    return [(kind, {name: value for name, value in zip(columns, end, strict=True) if luck.random() < 0.85})
            for kind, end in zip(kinds, ends, strict=True)]


class MasterCaller:
    def __init__(self, address: str) -> None:
        self.channel = Channel(*split_address(address))

    async def call(self, method: str, /, **fields: Any) -> Any:
        return (await Proxy(self.channel, SERVICE).call(method, request(method, **fields), CallOptions(60))).message

    async def done(self, method: str, /, **fields: Any) -> Any:
        response = await self.call(method, **fields)
        assert not response.HasField("error"), response.error
        return response

    async def create(self, name: str, buckets: int = 0, replicas: int = 3) -> Fields:
        """Its TableIdentifierPB. It does not wait for the tablets."""
        response = await self.done("CreateTable", name=name, schema={"columns": COLUMNS}, num_replicas=replicas,
                                   partition_schema={"hash_schema": [hashed("a", buckets)] if buckets else []})
        return {"table_id": response.table_id}

    async def names(self, **fields: Any) -> list[str]:
        return sorted(table.name for table in (await self.done("ListTables", **fields)).tables)


class SimulatedServer:
    """Says yes to each order and keeps it. `replicas` are ReportedTabletPBs: the first peer leads, all are healthy."""

    def __init__(self, master: str) -> None:
        self.uuid, self.master = uuid.uuid4().hex.encode(), MasterCaller(master)
        self.orders: dict[str, list[Any]] = {method: [] for methods in _ORDERS.values() for method in methods}
        self.replicas: dict[bytes, Any] = {}
        self._server = Server(ServiceRegistry(Service(name, dict.fromkeys(methods, self._take))
                                              for name, methods in _ORDERS.items()))

    async def __aenter__(self) -> SimulatedServer:
        await self._server.start("127.0.0.1", 0)
        await self.register()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.master.channel.close()
        await self._server.stop()

    async def register(self, **fields: Any) -> Any:
        host, port = self._server.addresses[0]
        return await self.beat([], **{"registration": {"rpc_addresses": [{"host": host, "port": port}]},
                                      "replica_management_info": {"replacement_scheme": 1}, **fields})

    async def beat(self, replicas: list[Any] | None = None, number: int = 1, **fields: Any) -> Any:
        """replicas: those that changed; None: a full report."""
        return await self.master.call(
            "TSHeartbeat", common={"ts_instance": {"permanent_uuid": self.uuid, "instance_seqno": 1}},
            num_live_tablets=len(self.replicas), **fields,
            tablet_report={"is_incremental": replicas is not None, "sequence_number": number,
                           "updated_tablets": list(self.replicas.values()) if replicas is None else replicas})

    def _take(self, call: Request) -> bytes:
        order = typed_method(call.service, call.method).request_type.FromString(call.message)
        self.orders[call.method].append(order)
        if call.method == "CreateTablet":
            for peer in order.config.peers:
                peer.health_report.overall_health = peer.health_report.HEALTHY
            self.replicas[order.tablet_id] = message_class("kudu.master.ReportedTabletPB")(
                tablet_id=order.tablet_id, state="RUNNING", tablet_data_state="TABLET_DATA_READY", schema_version=0,
                stats={"on_disk_size": 1000, "live_row_count": 10}, consensus_state={
                    "current_term": 1, "leader_uuid": order.config.peers[0].permanent_uuid,
                    "committed_config": order.config})
        if call.method == "GetConsensusState":
            return message_class("kudu.consensus.GetConsensusStateResponsePB")(tablets=[
                {"tablet_id": tablet_id, "cstate": self.replicas[tablet_id].consensus_state}
                for tablet_id in order.tablet_ids]).SerializeToString()
        return b""
