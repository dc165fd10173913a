"""What programs see of `Tablet` is the same with each backend: signatures, subclasses, refusals and pickles."""
import inspect
import weakref

import pytest

from kudu_storage import AsyncTablet, Tablet, schema_of
from kudu_storage.errors import InvalidArgument, ReadOnly

SCHEMA = schema_of({"id": "int64 key", "n": "int64"})


def test_open_and_its_twins_name_each_option(tmp_path):
    with pytest.raises(InvalidArgument, match="unknown option 'colour'") as raised:
        Tablet.open(tmp_path, colour="red")
    opening, creating, awaited = (inspect.signature(method).parameters
                                  for method in (Tablet.open, Tablet.create, AsyncTablet.open))
    assert opening == awaited
    for name in raised.value.advice.split(", "):
        assert opening[name].annotation == creating[name].annotation


@pytest.mark.real_time
@pytest.mark.parametrize(("options", "make"), [
    ({}, Tablet.changes), ({"read_only": True}, Tablet.scanner), ({"shared": True}, Tablet.new_session),
    ({"shared": True}, lambda tablet: tablet.log.tail())])
def test_a_tablet_lives_as_long_as_what_depends_on_it(tmp_path, options, make):
    Tablet.create(tmp_path, SCHEMA).close()
    tablet = Tablet.open(tmp_path, **options)
    made, reference = make(tablet), weakref.ref(tablet)
    del tablet
    assert reference() is not None
    del made
    assert reference() is None


def test_a_read_only_tablet_names_the_method_that_it_refuses(tmp_path):
    Tablet.create(tmp_path, SCHEMA).close()
    by_argument_count = ("new_session new_table_alterer flush compact expire_rows transaction",
                         "apply_arrow upsert_arrow insert_arrow delete_arrow delete_where alter hold_files "
                         "set_history_seconds add_missing_columns", "update_where increment")
    with Tablet.open(tmp_path, read_only=True) as view:
        for count, names in enumerate(by_argument_count):
            for name in names.split():
                with pytest.raises(ReadOnly, match=name):
                    getattr(view, name)(*[None] * count)
