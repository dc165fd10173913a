"""The quick start: a replicated table loses its leader but no row. Each step verifies what it reports."""
from collections.abc import Generator, Sequence
from typing import Final

from kudu_servers.local.cluster import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.client import Client, Table
from kudu_storage.client.admin.checksums import ChecksumSettings, checksum_tables
from kudu_storage.client.admin.survey import SurveySettings, survey
from kudu_storage.errors import InternalError
from kudu_storage.replay import replay

_COLUMNS: Final = {"id": "int64 key", "city": "string", "celsius": "double"}
_CITIES: Final = ("Oslo", "Rome", "Lima", "Pune")
_ROW_COUNT: Final = 20_000


def steps(engine: str) -> Generator[str]:
    """Run the steps, and yield a description after each."""
    with LocalCluster(3, engine=engine) as cluster, cluster.connect() as client:
        yield f"started a master and 3 tablet servers at {cluster.master_addresses}"
        table = create_table(client, "readings", _COLUMNS, replicas=3)
        yield f"created the table {table.name} ({', '.join(_COLUMNS)}) with {table.num_replicas} replicas"
        rows = [(number, _CITIES[number % len(_CITIES)], number % 400 / 10) for number in range(_ROW_COUNT)]
        _upsert(table, rows)
        _checksums(client)      # every replica has the rows now, also one that is elected in the next moment
        yield f"wrote {len(rows):,} rows"
        killed = cluster.kill_leader(table)
        yield f"killed the leader, {killed.name}, with SIGKILL"
        _upsert(table, rows[:1])
        yield f"{cluster.leader(table).name} was elected and takes writes"
        read = table.scanner().set_read_mode("snapshot").read_all_tuples()
        _check(sorted(read) == rows, f"{len(read)} rows were read, and they are not those that were written")
        yield f"read all {len(read):,} rows back"
        sums = _checksums(client)
        _check(len(sums) == 2 and sums[0] == sums[1], f"the two running replicas have the checksums {sums}")
        yield f"both running replicas have the checksum {sums[0]}"
        replayed = replay(killed.folder, include_pending=True).tablet
        count, checksum = (0, 0) if replayed is None else replayed.count_and_checksum()
        _check(replayed is not None and list(replayed.rows()) == rows, "the killed replica has other rows")
        _check(checksum == sums[0], f"the killed replica has {count} rows and the checksum {checksum}")
        yield f"replayed the log of {killed.name} without a server: {count:,} rows, the same checksum"
        result = table.to_arrow()
        _check(result.num_rows == len(rows), f"a scan gave {result.num_rows} rows")
        yield f"scanned {result.num_rows:,} rows into {result.num_columns} Arrow columns, for pyarrow, polars or DuckDB"
    yield "stopped the servers and removed their files"


def _upsert(table: Table, rows: Sequence[tuple[object, ...]]) -> None:
    session = table.parent.new_session(timeout_ms=60_000)
    for row in rows:
        session.apply(table.new_upsert(row))
    session.flush()


def _checksums(client: Client) -> list[int]:
    """Return the checksums of the replicas that respond, as `cluster ksck --checksum_scan` computes them."""
    found = client.run(survey(client.cluster, SurveySettings()))
    sums = client.run(checksum_tables(client.cluster, found, ChecksumSettings(timeout_s=60), lambda *_: None))
    return [replica.checksum for tablets in sums.tables.values() for tablet in tablets.values()
            for replica in tablet.replicas.values() if replica.trouble is None]


def _check(holds: bool, otherwise: str) -> None:
    if not holds:
        raise InternalError(otherwise)
