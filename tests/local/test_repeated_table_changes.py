"""Creating, dropping, recalling and altering a table when the first attempt's outcome is unknown."""
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from support.real_kudu.oracle import require_kudu

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.errors import ConnectionLost
from kudu_storage.rpc.proxy import Proxy

pytestmark = pytest.mark.simulated_servers
COLUMNS = {"id": "int64 key", "a": "decimal(9, 2)", "b": "varchar(5)"}
Lose = Callable[..., None]


@pytest.fixture(scope="module", params=["ours", pytest.param("real", marks=pytest.mark.interop)])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "real":
            patch.setenv("KUDU_BIN_DIR", str(require_kudu().home))
        made = LocalCluster(1, engine=request.param, tserver_flags=["heartbeat_interval_ms=50"])
    with made:
        yield made


@pytest.fixture
def client(cluster: LocalCluster) -> Iterator[kudu.Client]:
    with cluster.connect() as found:
        yield found
        for name in found.list_tables() + found.list_soft_deleted_tables():
            found.soft_delete_table(name, 0)


@pytest.fixture
def lose(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> Lose:
    """Makes the next RPC of a method lose its "request" or its "response"; `meanwhile` gets another client then."""
    call = Proxy.call

    def arrange(method: str, what: str, meanwhile: Callable[[kudu.Client], object] = lambda other: None) -> None:
        async def lossy(self: Proxy, name: str, *arguments: Any) -> Any:
            if name != method:
                return await call(self, name, *arguments)
            monkeypatch.setattr(Proxy, "call", call)
            if what == "response":
                await call(self, name, *arguments)
            with cluster.connect() as other:
                meanwhile(other)
            raise ConnectionLost("the master closed the connection", maybe_sent=True)

        monkeypatch.setattr(Proxy, "call", lossy)

    return arrange


def test_a_name_that_was_taken_is_refused_even_for_the_same_columns(client: kudu.Client, lose: Lose) -> None:
    create_table(client, "t", COLUMNS)
    lose("CreateTable", "request")
    with pytest.raises(kudu.KuduBadStatus, match="already exists"):
        create_table(client, "t", COLUMNS)


@pytest.mark.parametrize("theirs", [{"columns": {"id": "int64 key"}}, {"columns": COLUMNS, "buckets": 2}])
def test_a_name_that_another_client_takes_meanwhile_is_refused(client: kudu.Client, lose: Lose, theirs: Any) -> None:
    lose("CreateTable", "request", lambda other: create_table(other, "t", **theirs))
    with pytest.raises(kudu.KuduBadStatus, match="already exists"):
        create_table(client, "t", COLUMNS)


def test_changes_whose_responses_were_lost_succeed(client: kudu.Client, lose: Lose) -> None:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).non_unique_primary_key()
    builder.add_column("v", kudu.string, default="none", comment="a value")
    lose("CreateTable", "response")
    client.create_table("d", builder.build(), kudu.Partitioning().add_hash_partitions("id", 2), 1, "me", "a table")
    lose("DeleteTable", "response")
    client.delete_table("d")
    lose("CreateTable", "response")
    table = create_table(client, "t", COLUMNS)
    lose("DeleteTable", "response")
    client.soft_delete_table("t", 600)
    assert (client.list_tables(), client.list_soft_deleted_tables()) == ([], ["t"])
    lose("RecallDeletedTable", "response")
    client.recall_table(table.id, "u")
    assert client.list_tables() == ["u"]


def test_changes_that_were_never_possible_are_refused(client: kudu.Client, lose: Lose) -> None:
    table = create_table(client, "t", COLUMNS)
    lose("DeleteTable", "request")
    with pytest.raises(kudu.KuduNotFound):
        client.delete_table("missing")
    lose("RecallDeletedTable", "request")
    with pytest.raises(kudu.KuduNotFound):
        client.recall_table(table.id)
    client.soft_delete_table("t", 600)
    lose("DeleteTable", "request")
    with pytest.raises(kudu.KuduInvalidArgument):
        client.soft_delete_table("t", 600)


def test_a_repeated_drop_spares_a_new_table_of_that_name(client: kudu.Client, lose: Lose) -> None:
    create_table(client, "t", COLUMNS)
    lose("DeleteTable", "response", lambda other: create_table(other, "t", COLUMNS))
    client.delete_table("t")
    assert client.list_tables() == ["t"]


def test_a_table_that_was_renamed_meanwhile_is_not_reported_as_dropped(client: kudu.Client, lose: Lose) -> None:
    create_table(client, "t", COLUMNS)
    lose("DeleteTable", "request", lambda other: other.new_table_alterer(other.table("t")).rename("u").alter())
    with pytest.raises(kudu.KuduNotFound):
        client.delete_table("t")
    assert client.list_tables() == ["u"]


@pytest.mark.parametrize("lost", ["request", "response"])
def test_columns_are_not_shifted_twice(client: kudu.Client, lose: Lose, lost: str) -> None:
    alterer = client.new_table_alterer(create_table(client, "t", COLUMNS))
    alterer.drop_column("b")
    alterer.alter_column("a", rename_to="b")
    alterer.add_column("a", kudu.int8)
    lose("AlterTable", lost)
    if lost == "request":
        alterer.alter()
    else:
        with pytest.raises(kudu.KuduBadStatus, match="open the table again"):
            alterer.alter()
    assert client.table("t").schema["b"].type.name == "decimal"
