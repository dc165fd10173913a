"""A small table for the tests of conditional writes and transactions."""
import kudu_storage.client as kudu
from kudu_storage import Tablet


def accounts_schema():
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("n", kudu.int64)
    builder.add_column("note", kudu.string)
    return builder.build()


def new_accounts(path, **options):
    """Create a tablet whose rows 1 and 2 have n = 0."""
    tablet = Tablet.create(path, accounts_schema(), **{"maintenance": "manual", **options})
    with tablet.transaction() as t:
        t.insert((1, 0))
        t.insert((2, 0))
    return tablet


def transfer(tablet):
    with tablet.transaction() as t:
        t.update({"id": 1, "n": t.get(1)["n"] - 1})
        t.increment(2, {"n": 1})


def balances(tablet):
    return [n for n, in tablet.scan(columns="n").ordered()]
