"""Which tablets a rebuilt table adopts, and what the decision costs."""
import pytest

from kudu_servers.master.leader.adoption import _adoption
from kudu_servers.master.leader.catalog import Catalog
from kudu_servers.master.rules.entries import TableEntry, TabletState, ended, with_forgotten_before
from kudu_servers.master.rules.rebuilding import PLACEHOLDER, found_tablet
from kudu_servers.master.state.sys_catalog import Entry
from kudu_storage.common.protos import pb


class Unscannable(dict):
    def __iter__(self):
        pytest.fail("the whole catalog was scanned")

    keys = values = items = __iter__


def partition(start, end):
    return pb.PartitionPB(partition_key_start=start, partition_key_end=end)


def catalog_with(tablet):
    catalog = Catalog()
    catalog.apply([(Entry.TABLE, b"t", TableEntry(name=b"t")), (Entry.TABLET, b"old", tablet)])
    catalog.tablets = Unscannable(catalog.tablets)
    return catalog


def adopted(catalog, start, end):
    listed = pb.ListTabletsResponsePB.StatusAndSchemaPB(tablet_status={"tablet_id": "new",
                                                                       "partition": partition(start, end)})
    return [tablet_id for _, tablet_id, _ in _adoption(catalog, catalog.tables[b"t"], listed)]


def test_adoption_looks_only_at_the_tablets_of_the_table():
    catalog = catalog_with(found_tablet(b"t", partition(b"b", b"d"), PLACEHOLDER))
    assert adopted(catalog, b"b", b"d") == [b"new", b"old"]
    assert [adopted(catalog, *bounds) for bounds in ((b"", b"c"), (b"c", b""), (b"", b""))] == [[], [], []]


def test_a_range_that_was_dropped_after_the_rebuild_stays_dropped_also_once_it_is_forgotten():
    catalog = catalog_with(ended(found_tablet(b"t", partition(b"b", b"d")), TabletState.DELETED, "Dropped", 5))
    assert adopted(catalog, b"b", b"d") == []
    catalog.apply([(Entry.TABLE, b"t", with_forgotten_before(TableEntry(name=b"t"), 6)), (Entry.TABLET, b"old", None)])
    assert adopted(catalog, b"b", b"d") == [] and not catalog.tables[b"t"].by_range
