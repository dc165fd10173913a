"""An opening that is refused for its arguments changes nothing."""
import pytest

from kudu_storage import Tablet, schema_of
from kudu_storage.errors import DiskError, InvalidArgument, TabletFailed
from kudu_storage.tablet.writes.sole_leader import SoleLeader

SCHEMA = schema_of({"id": "int64 key", "n": "int64"})
OTHER = schema_of({"id": "int64 key", "n": "int64", "seen": "timestamp"})


@pytest.mark.parametrize("shared", [False, True])
def test_it_binds_no_archive(tmp_path, shared):
    Tablet.create(tmp_path / "t", SCHEMA).close()
    before = set(tmp_path.rglob("*"))
    for wrong in ({"create": OTHER}, {"create": schema_of({"n": "int64 key"}), "evolve": True}, {"ttl": ("n", 1)},
                  {"version_column": "n"}):
        with pytest.raises(InvalidArgument):
            Tablet.open(tmp_path / "t", archive=tmp_path / "archive", shared=shared, **wrong)
        assert set(tmp_path.rglob("*")) == before


def test_an_alteration_that_only_the_log_has_counts(tmp_path, monkeypatch):
    def fail(*_):
        raise DiskError("the superblock cannot be written")

    with monkeypatch.context() as patch, Tablet.create(tmp_path, SCHEMA) as table:
        patch.setattr(SoleLeader, "_apply_alteration", fail)
        alterer = table.new_table_alterer()
        alterer.add_column("seen", "timestamp")
        alterer.set_version_column("n")
        with pytest.raises(TabletFailed):
            alterer.alter()
    Tablet.open(tmp_path, create=OTHER, ttl=("seen", 1), version_column="n").close()
