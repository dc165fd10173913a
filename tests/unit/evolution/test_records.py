"""A column takes what its record says about its field: a time without a zone, and the field's present name."""
import dataclasses
import datetime
from typing import Annotated

import pytest
from support.time_zones import local_zone

from kudu_storage import FormerName
from kudu_storage.errors import InvalidArgument

pydantic = pytest.importorskip("pydantic")
pytestmark = pytest.mark.simulated_servers

NOON = datetime.datetime(2024, 1, 1, 12)
HOUR = datetime.timedelta(hours=1)


@pytest.fixture(autouse=True)
def west_of_utc():
    with local_zone("EST5"):
        yield


def reading(annotation):
    return pydantic.create_model("Reading", at=annotation, seen=annotation)


def test_a_column_of_naive_times_takes_them_as_it_returns_them(place):
    place.start(cls := reading(pydantic.NaiveDatetime), key="at").insert(cls(at=NOON, seen=NOON))
    readings = place.open()
    found = readings.get_object(cls, NOON)
    assert (found.at, found.seen) == (NOON, NOON)
    assert readings.scan(readings["at"].between(NOON, NOON.isoformat())).to_objects(cls) == [found]
    assert len(readings.get_range(NOON, NOON + HOUR)) == 1 and not readings.get_range(after=NOON)
    found.seen += HOUR
    readings.update(found, expect=place.expect(seen=NOON))
    assert readings.update_where(readings["seen"] == NOON + HOUR, {"seen": NOON - HOUR}) == 1
    readings.update({"at": NOON, "seen": NOON}, expect=place.expect(seen=NOON - HOUR))
    assert readings.get(NOON)["seen"] == NOON.replace(tzinfo=datetime.UTC)
    readings.delete(NOON)


@pytest.mark.frames
def test_a_day_of_numpy_is_a_date_and_needs_no_zone(place):
    numpy = pytest.importorskip("numpy")
    readings = place.start(reading(datetime.datetime), key="at")
    cls = dataclasses.make_dataclass("Reading", [("at", numpy.datetime64), ("seen", numpy.datetime64)])
    readings.insert(cls(day := numpy.datetime64("2024-01-01"), numpy.datetime64("2024-01")))
    assert readings.scan(readings["seen"] >= day).to_rows() == [readings.get("2024-01-01")] == [readings.get(day)]
    with pytest.raises(InvalidArgument, match="has no time zone"):
        readings.get(numpy.datetime64("2024-01-01T00"))


def test_a_column_needs_zones_again_once_a_class_has_other_times_in_it(place):
    for annotation in pydantic.NaiveDatetime, datetime.datetime, pydantic.NaiveDatetime:
        readings = place.start(reading(annotation), key="at")
    with pytest.raises(InvalidArgument, match="has no time zone"):
        readings.get(NOON)


def test_a_dict_may_use_the_present_name_of_a_renamed_field(place):
    place.start(old := dataclasses.make_dataclass("Job", [("id", int), ("tries", int)])).insert(old(1, 0))
    jobs = place.start(dataclasses.make_dataclass("Job", [("id", int), ("runs", Annotated[int, FormerName("tries")])]))
    jobs.update({"id": 1, "runs": 1}, expect=place.expect(runs=0))
    jobs.insert_many([{"id": 2, "runs": 2}, {"id": 3, "runs": 3}])
    assert jobs.update_where(jobs["runs"] == 3, {"runs": 4}) == 1
    assert sorted(jobs.to_rows()) == [(1, 1), (2, 2), (3, 4)]
    with pytest.raises((InvalidArgument, KeyError), match="runs"):      # A read would not find this field's column.
        jobs.upsert(dataclasses.make_dataclass("Job", [("id", int), ("runs", int)])(1, 0))
