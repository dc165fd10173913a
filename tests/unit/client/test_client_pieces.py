"""The pure parts of the client: addresses, predicates on the wire, tablets that a scan leaves out, what errors mean."""
import asyncio
import math
import random
import socket
import struct
from decimal import Decimal
from itertools import product
from types import SimpleNamespace
from typing import NoReturn

import pytest
from support.waiting import in_loop

import kudu_storage.client
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address, parse_addresses
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.masters import Masters
from kudu_storage.client.cluster.request_ids import RequestIds
from kudu_storage.client.cluster.retry_policy import Next, after_call, after_master_error, after_tablet_error
from kudu_storage.client.cluster.wire_predicates import order_of, put_predicate
from kudu_storage.common.protos import message_class
from kudu_storage.errors import (
    AuthenticationRefused,
    CallTimeout,
    ClusterError,
    ConnectionLost,
    InvalidArgument,
    KuduNotAuthorized,
    KuduTimedOut,
    NegotiationFailed,
    RemoteError,
    RequestRefused,
    ServerTooBusy,
)
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.schema.builder import schema_builder
from kudu_storage.schema.partition import HashDimension, Partition, PartitionSchema
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.row_values import Leniency, cell_value
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME
from kudu_storage.table.partition_pruner import Pruner
from kudu_storage.table.predicates import Column, Predicate
from kudu_storage.wal.tools.grep import key_cells


# -- values ------------------------------------------------------------------------------------------------------------
def test_decimals_have_as_many_digits_as_their_column() -> None:
    column = ColumnSchema("c", BY_NAME["DECIMAL128"], precision=38, scale=2)
    greatest = Decimal("9" * 36 + ".99")
    for value in (greatest, greatest.copy_negate()):
        assert cell_value(column, value, Leniency.ROUNDED) == value
    with pytest.raises(InvalidArgument):
        cell_value(column, Decimal(10) ** 36, Leniency.ROUNDED)
    schema = Schema((ColumnSchema("c", column.type, precision=38, scale=2, is_key=True),))
    assert key_cells(schema, [str(greatest)]) == [(10**38 - 1).to_bytes(16, "little")]


def test_text_for_an_integer_is_refused_in_the_words_of_kudu_python() -> None:
    with pytest.raises(TypeError, match="an integer is required"):
        cell_value(ColumnSchema("c", BY_NAME["INT32"]), "text", Leniency.ROUNDED)
    with pytest.raises(TypeError, match=r"not a value of that type$"):
        cell_value(ColumnSchema("c", BY_NAME["DATE"]), True, Leniency.ROUNDED)


# -- addresses ---------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(("given", "found"), [
    ("a", [("a", 7051)]), ("a:1", [("a", 1)]), (" a:1 , b ", [("a", 1), ("b", 7051)]), (["a:1", "b:2,c:3"],
     [("a", 1), ("b", 2), ("c", 3)]), ("[::1]:9", [("::1", 9)]), ("[::1]", [("::1", 7051)]), ("a:1,a:1", [("a", 1)]),
])
def test_addresses_are_read_as_people_write_them(given: object, found: list[tuple[str, int]]) -> None:
    assert list(parse_addresses(given)) == [Address(*one) for one in found]


@pytest.mark.parametrize("given", ["", ",", "http://a:1", "a:", "a:b", "a:0", "a:70000", ":1", "a b:1", b"a:1", 5, [5],
                                   "[::1"])
def test_invalid_addresses_are_refused(given: object) -> None:
    with pytest.raises(InvalidArgument):
        parse_addresses(given)


# -- predicates --------------------------------------------------------------------------------------------------------
VALUES = {
    "INT8": [-128, -1, 0, 5, 127], "INT64": [-2**63, -3, 0, 9, 2**63 - 1], "BOOL": [False, True],
    "STRING": ["", "a", "a\0", "b"], "DOUBLE": [-math.inf, -1.5, -0.0, 0.0, 5e-324, 2.5, math.inf],
    "FLOAT": [-math.inf, -1.5, 0.0, 1e-45, 2.5, math.inf],
}


def matches(column: ColumnSchema, message: object, cell: bytes) -> bool:
    """What a server makes of a predicate."""
    kind = message.WhichOneof("predicate")
    value = order_of(column, cell)
    if kind == "range":
        lower, upper = message.range.HasField("lower"), message.range.HasField("upper")
        return (not lower or value >= order_of(column, message.range.lower)) \
            and (not upper or value < order_of(column, message.range.upper))
    if kind == "in_list":
        return value in [order_of(column, one) for one in message.in_list.values]
    return value == order_of(column, message.equality.value) if kind == "equality" else kind == "is_not_null"


@pytest.mark.parametrize("kind", VALUES)
def test_a_comparison_means_the_same_to_a_server(kind: str) -> None:
    spec = ColumnSchema("c", BY_NAME[kind], nullable=True)
    column = Column(spec)
    for bound, value in product(VALUES[kind], VALUES[kind]):
        cell = cell_of(spec, value)
        for predicate, expected in ((column < bound, value < bound), (column <= bound, value <= bound),
                                    (column > bound, value > bound), (column >= bound, value >= bound),
                                    (column == bound, value == bound),
                                    (column.in_list([bound, bound]), value == bound)):
            message = message_class("kudu.ColumnPredicatePB")()
            put_predicate(spec, predicate, message)
            assert matches(spec, message, cell) == expected, (value, predicate.kind, bound)


def test_lists_are_sorted_for_servers() -> None:
    spec = ColumnSchema("c", BY_NAME["INT32"])
    message = message_class("kudu.ColumnPredicatePB")()
    put_predicate(spec, Column(spec).in_list([3, -1, 2, 3]), message)
    assert [struct.unpack("<i", cell)[0] for cell in message.in_list.values] == [-1, 2, 3]


def test_copied_columns_keep_their_type_size_and_nullability() -> None:
    kudu = kudu_storage.client
    first, second = kudu.schema_builder(), kudu.schema_builder()
    first.add_column("id", kudu.int64, nullable=False)
    first.add_column("price", kudu.decimal).precision(9).scale(2)
    first.add_column("code", kudu.varchar).length(3)
    original = first.set_primary_keys(["id"]).build()
    for name in original.names:
        second.copy_column(original[name])
    assert second.set_primary_keys(["id"]).build() == original


# -- pruning -----------------------------------------------------------------------------------------------------------
def partitioned() -> tuple[Schema, PartitionSchema, list[Partition]]:
    builder = schema_builder()
    for name in ("a", "b", "c"):
        builder.add_column(name, "int8", nullable=False)
    schema = builder.set_primary_keys(["a", "b", "c"]).build()
    partitions = PartitionSchema(schema, (HashDimension((0,), 3, 0), HashDimension((1,), 2, 5)), (2,))
    cuts = [partitions.encode_range([None, None, cell_of(schema.columns[2], bound)]) for bound in (-10, 0, 10)]
    found = []
    for buckets in product(range(3), range(2)):
        prefix = b"".join(bucket.to_bytes(4, "big") for bucket in buckets)
        for start, end in zip([b"", *cuts], [*cuts, b""], strict=True):
            found.append(Partition(buckets, prefix + start, prefix + end))
    return schema, partitions, found


@pytest.mark.parametrize("seed", range(30))
def test_no_tablet_with_a_matching_row_is_left_out(seed: int) -> None:
    rng = random.Random(seed)
    schema, partitions, tablets = partitioned()
    predicates: list[Predicate] = []
    tests = []
    for i, spec in enumerate(schema):
        column, bound = Column(spec), rng.randrange(-20, 20)
        some = [rng.randrange(-20, 20) for _ in range(3)]
        chosen = rng.choice([
            None, (column == bound, lambda v, b=bound: v == b), (column < bound, lambda v, b=bound: v < b),
            (column >= bound, lambda v, b=bound: v >= b), (column.in_list(some), lambda v, s=some: v in s)])
        if chosen is not None:
            predicates.append(chosen[0])
            tests.append((i, chosen[1]))
    pruner = Pruner(partitions, predicates)
    kept = {tablet for tablet in tablets if pruner.may_match(tablet)}
    for _ in range(300):
        row = [rng.randrange(-20, 20) for _ in schema]
        if all(test(row[i]) for i, test in tests):
            cells = [cell_of(column, value) for column, value in zip(schema, row, strict=True)]
            assert next(tablet for tablet in tablets if partitions.contains(tablet, cells)) in kept


def test_one_key_is_read_from_one_tablet() -> None:
    schema, partitions, tablets = partitioned()
    predicates = [Column(spec) == 3 for spec in schema]
    assert sum(Pruner(partitions, predicates).may_match(tablet) for tablet in tablets) == 1


# -- errors ------------------------------------------------------------------------------------------------------------
def test_errors_say_what_to_do_next() -> None:
    assert after_call(ServerTooBusy("busy", code=4)) is Next.AGAIN
    assert after_call(RemoteError("token", code=16)) is Next.AUTHENTICATE
    assert after_call(RemoteError("token", code=17)) is Next.AUTHORIZE
    assert after_call(RequestRefused("nonsense", code=5)) is Next.FAIL
    assert after_call(ConnectionLost("gone")) is Next.OTHER_SERVER
    assert after_call(CallTimeout("silent")) is Next.OTHER_SERVER
    assert after_call(NegotiationFailed("broken off")) is Next.OTHER_SERVER
    assert after_call(AuthenticationRefused("who are you")) is Next.FAIL
    # A follower returns UNKNOWN_ERROR with the status ILLEGAL_STATE.
    assert after_tablet_error(1, statuses.ILLEGAL_STATE) is Next.OTHER_LEADER
    assert after_tablet_error(6, statuses.NOT_FOUND) is Next.LOOK_UP
    assert after_tablet_error(7, statuses.NOT_FOUND) is Next.REOPEN
    assert after_tablet_error(5, statuses.INVALID_ARGUMENT) is Next.FAIL
    assert after_tablet_error(19, statuses.SERVICE_UNAVAILABLE) is Next.AGAIN
    assert after_tablet_error(1, statuses.ALREADY_PRESENT) is Next.AGAIN
    assert after_master_error(7, statuses.ILLEGAL_STATE) is Next.OTHER_LEADER
    assert after_master_error(3, statuses.NOT_FOUND) is Next.FAIL


def test_a_request_keeps_its_number_through_all_attempts() -> None:
    ids = RequestIds()
    first, second = ids.begin(), ids.begin()
    parsed = message_class("kudu.rpc.RequestIdPB").FromString
    one, again = parsed(ids.attempt(second, 0)), parsed(ids.attempt(second, 1))
    assert (one.seq_no, one.attempt_no, one.first_incomplete_seq_no) == (second, 0, first)
    assert (again.seq_no, again.attempt_no) == (second, 1)
    ids.end(first)
    assert parsed(ids.attempt(second, 2)).first_incomplete_seq_no == second


def test_unresolvable_masters_are_not_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    def look_up(host: str, *_: object, **__: object) -> NoReturn:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    with pytest.raises(ClusterError, match="m1:7051: Name or service not known") as refused:
        kudu_storage.client.connect(["m1", "m2"], admin_timeout_ms=60_000).list_tables()
    assert refused.value.status == "Network error"
    assert not isinstance(refused.value, TimeoutError)


# -- masters -----------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("order", [(0, 1, 2), (1, 0, 2), (2, 1, 0)])
def test_a_jwt_rejection_is_reported_whichever_master_responds_first(order: tuple[int, ...]) -> None:
    """Masters that no leader has signed a certificate for yet do not look at JWTs at all."""
    responses = [AuthenticationRefused("it knows only PLAIN"), AuthenticationRefused("it knows only PLAIN"),
                 AuthenticationRefused("FATAL_INVALID_JWT: expired", code=RpcCode.FATAL_INVALID_JWT)]

    class Refusing:
        def __init__(self, number: int) -> None:
            self.number = number

        async def call(self, *_: object) -> NoReturn:
            for _turn in range(order.index(self.number)):
                await asyncio.sleep(0)
            raise responses[self.number]

    async def look_for_the_leader() -> None:
        servers = SimpleNamespace(proxy=lambda address, _: Refusing(address.port - 1))
        masters = Masters([Address("127.0.0.1", port) for port in (1, 2, 3)], servers, 5.0)     # type: ignore[arg-type]
        await masters.leader(Deadline(5.0))

    with pytest.raises(KuduNotAuthorized, match="FATAL_INVALID_JWT: expired"):
        asyncio.run(look_for_the_leader())


@in_loop
async def test_disconnecting_cancels_an_unawaited_search_for_the_leader_master(monkeypatch) -> None:
    async def ask_in_vain(*_: object) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr(Masters, "_ask", ask_in_vain)
    cluster, before = Cluster([Address("master", 7051)]), asyncio.all_tasks()
    with pytest.raises(KuduTimedOut):
        await cluster.masters.leader(Deadline(0.001))
    await cluster.disconnect(0)
    assert asyncio.all_tasks() == before
