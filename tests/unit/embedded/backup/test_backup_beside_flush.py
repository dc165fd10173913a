"""A backup's superblock and log are of one moment, although the tablet flushes between the reading of the two."""
from support.files.backups import people, rows, rows_in, upsert

from kudu_storage.recovery.backup import pinned_tablet


def test_a_tablet_is_pinned_again_if_it_flushes_before_its_log_is_pinned(tmp_path, monkeypatch):
    pinned_log = pinned_tablet.pinned_log

    def flush_first(directory):
        monkeypatch.setattr(pinned_tablet, "pinned_log", pinned_log)
        tablet.flush()
        upsert(tablet, [155], "after the flush")
        tablet.log.flush()
        return pinned_log(directory)

    with people(tmp_path / "tablet") as tablet:
        monkeypatch.setattr(pinned_tablet, "pinned_log", flush_first)
        tablet.backup(tmp_path / "backup")
        assert tablet.get(155)["name"] == "after the flush 155"
        assert rows_in(tmp_path / "backup", read_only=False) == rows(tablet)
