"""What tests run in a spawned process, which imports it by this module's name."""
from typing import Any

from kudu_storage import Tablet
from kudu_storage.errors import RowErrors


def read_in_a_process(path: str) -> tuple[Any, ...]:
    with Tablet.open(path) as tablet:
        session = tablet.new_session()
        session.apply(tablet.new_insert({"id": 1}))
        try:
            session.flush()
        except RowErrors as error:
            return tablet.get(1), tablet.scanner().ordered().to_arrow(), error
    raise AssertionError("the row is there already")
