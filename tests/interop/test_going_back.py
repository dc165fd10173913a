"""A directory goes from this build to Kudu, which knows no log manifest, and back."""
from pathlib import Path

from support.real_kudu import oracle
from support.taking_turns import ours, people, running, theirs, write_some

from kudu_storage import Tablet
from kudu_storage.wal.manifest import read_log_manifest


def test_a_tablet_keeps_its_rows_through_kudu(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    model: dict = {}
    with Tablet.create(tmp_path / "fs", people(), segment_size="16KiB") as tablet:
        write_some(tablet, model, 1)
    with running(kudu, tmp_path) as server:
        assert server.bootstrap(tablet.tablet_id).complete and theirs(server.dump_rows(tablet.tablet_id)) == model
    assert read_log_manifest(tmp_path / "fs/wals" / tablet.tablet_id) is None
    for seed in 2, 3:
        with Tablet.open(tmp_path / "fs") as tablet:
            assert ours(tablet) == model
            write_some(tablet, model, seed)
            tablet.flush()
            tablet.log.gc()
