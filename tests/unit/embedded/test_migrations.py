"""Programs of two versions meet on one table."""
import pytest

from kudu_storage import Tablet, schema_of
from kudu_storage.errors import InvalidArgument

COLUMNS = {"id": "int64 key", "seen": "timestamp"}


@pytest.mark.parametrize("options", [
    {"create": schema_of({**COLUMNS, "other": "int64 not null"}), "evolve": True}, {"scrub": "1d"}])
def test_a_refused_opening_expires_no_rows(tmp_path, options):
    with Tablet.create(tmp_path, schema_of(COLUMNS), shared=True, scrub="7d") as table:
        with pytest.raises(InvalidArgument):
            Tablet.open(tmp_path, shared=True, ttl=("seen", "1d"), **options)
        assert "ttl" not in table.stats()


def test_options_can_name_added_columns(tmp_path):
    options = {"create": schema_of(COLUMNS), "evolve": True, "ttl": ("due", 0), "version_column": "due"}
    with pytest.raises(InvalidArgument, match="does not exist"):
        Tablet.open(tmp_path, **options)
    with Tablet.create(tmp_path, schema_of(COLUMNS)) as table:
        table.add_missing_columns({"due": "timestamp"}).new_table_alterer().set_version_column("due").alter()
    with Tablet.open(tmp_path, **options) as table:
        assert table.stats()["ttl"]["column"] == "due"


def test_a_transaction_refuses_a_predicate_for_a_former_type(tmp_path):
    with Tablet.create(tmp_path, schema_of({"id": "int64 key", "price": "int64"})) as table:
        cheap = table["price"] < 10
        table.new_table_alterer().drop_column("price").alter()
        table.add_missing_columns({"price": "double"})
        with table.transaction() as t, pytest.raises(InvalidArgument, match="was built for type int64"):
            t.scan(cheap)


def test_an_added_column_can_have_the_type_timestamp(tmp_path):
    with Tablet.create(tmp_path, schema_of(COLUMNS)) as table:
        (alterer := table.new_table_alterer()).add_column("due", "timestamp")
        _, seen, due = alterer.alter().schema.columns
        assert due.type == seen.type


def test_a_schema_that_fits_no_segment_header_is_refused_before_it_is_logged(tmp_path):
    with Tablet.create(tmp_path, schema_of(COLUMNS)) as table:
        alterer = table.new_table_alterer()
        for number in range(64):
            alterer.add_column(f"image{number}", "binary", default=bytes(65_536))
        with pytest.raises(InvalidArgument, match="smaller defaults"):
            alterer.alter()
        table.insert({"id": 1})


def test_a_string_column_with_a_tiny_block_size_is_flushed(tmp_path):
    with Tablet.create(tmp_path, schema_of(COLUMNS)) as table:
        (alterer := table.new_table_alterer()).add_column("name", "string", block_size=4)
        alterer.alter().insert({"id": 1, "name": "Ada"})
        table.flush()
        assert table.get(1)["name"] == "Ada"
