"""What a restore keeps of a table besides its rows, and tables that were renamed or restored beside the others."""
import shutil
from pathlib import Path

import pytest
from support.commands import succeeds

from kudu_storage import Tablet, archive, rebuild, schema_of

SCHEMA = schema_of({"id": "int64 key", "version": "int64"})


def open_table(name, **options):
    return Tablet.open("shop", create=SCHEMA, table_name=name, archive="safe", durability="os", **options)


@pytest.mark.parametrize("is_backed_up", [True, False])
def test_a_restored_table_still_ignores_late_upserts(is_backed_up):
    with open_table("orders", version_column="version") as table:
        table.upsert((1, 5))
    if is_backed_up:
        archive.backup("shop", "safe")
        archive.restore("safe", "shop", "out")
    else:
        rebuild("shop", "out", new_identity=True)
    with Tablet.open("out", version_column="version") as table:
        table.upsert((1, 4))
        assert table.get(1) == (1, 5)


def test_a_version_column_that_was_added_after_the_time_is_not_kept():
    with open_table("orders") as table:
        before = table.now()
        table.add_missing_columns({"later": "int64"}).new_table_alterer().set_version_column("later").alter()
    (result,) = rebuild("shop", "out", at=before)
    assert any("may have a later name or configuration" in note for note in result.notes)
    with Tablet.open("out") as table:
        assert table.add_missing_columns({"stock": "int64"}).version_column is None


def test_the_name_and_the_version_column_of_a_time_come_from_the_log():
    with open_table("first") as table:
        table.new_table_alterer().set_version_column("version").rename("second").alter()
        before = table.now()
        table.new_table_alterer().set_version_column(None).rename("third").alter()
    rebuild("shop", "out", at=before)
    with Tablet.open("out") as table:
        assert (table.name, table.version_column) == ("second", "version")


def test_a_table_that_no_longer_has_the_requested_name_gives_a_warning():
    with open_table("orders") as table:
        archive.backup("shop", "safe")
        table.new_table_alterer().rename("old").alter()
    (warning,) = archive.restore("safe", "shop", "out", tables=["orders"]).warnings
    assert "no restored table is named 'orders'" in warning


def test_a_table_that_was_restored_beside_the_others_blocks_no_earlier_time_and_no_check():
    with open_table("orders") as table:
        archive.backup("shop", "safe")
        before = table.now()
        table.new_table_alterer().rename("old").alter()
    archive.restore("safe", "shop", "shop", tables=["orders"], at=before)
    with open_table("orders") as table:
        table.insert((1, 1))
    assert archive.check("safe")[0].problems
    archive.backup("shop", "safe")
    assert [one.table_name for one in archive.restore("safe", "shop", "out", at=before).results] == ["orders"]
    assert not archive.check("safe")[0].problems


@pytest.mark.parametrize(("has_survived", "key"), [(False, None), (True, None), (False, bytes(range(32)))],
                         ids=["archived", "surviving", "encrypted"])
def test_a_table_that_is_newer_than_the_backup_keeps_its_version_column(has_survived, key):
    open_table("first", key=key).close()
    archive.backup("shop", "safe", key=key)
    archived = set(Path("safe").iterdir())
    with open_table("orders", version_column="version", key=key) as table:
        table.upsert((1, 5))
    if has_survived:
        shutil.rmtree(*set(Path("safe").iterdir()) - archived)
    report = archive.restore("safe", "shop", "out", surviving=has_survived, key=key)
    assert "configuration" not in str(report)
    for result, expected in zip(report.results, ("version", None), strict=True):
        with Tablet.open("out", table_name=result.table_name, key=key) as table:
            assert table.version_column == expected


def test_a_table_that_is_newer_than_the_backup_gets_the_version_column_of_the_time():
    open_table("first").close()
    archive.backup("shop", "safe")
    with open_table("orders") as table:
        before = table.now()
        table.add_missing_columns({"later": "int64"}).new_table_alterer().set_version_column("later").alter()
    with Tablet.open("shop", table_name="orders", archive="safe") as table:
        table.new_table_alterer().set_version_column("version").alter()
    for out, at, expected in (("early", before, None), ("late", None, "version")):
        archive.restore("safe", "orders", out, at=at)
        with Tablet.open(out) as table:
            assert table.add_missing_columns({"stock": "int64"}).version_column == expected


def test_a_surviving_directory_may_have_only_tables_that_are_newer_than_the_backup():
    open_table("first").close()
    archive.backup("shop", "safe")
    open_table("orders").close()
    succeeds("local_replica", "delete", "*", "--tables=first", "--fs_wal_dir=shop")
    report = archive.restore("safe", "shop", "out")
    assert report.surviving and [one.table_name for one in report.results] == ["orders"]
