"""Real Kudu on the backup of an embedded tablet, and the backup of a real server that is running."""
import random
import re
from pathlib import Path

from support.models.tablet_model import Model, model_schema, random_operation, write_batch
from support.real_kudu import oracle
from support.taking_turns import running

from kudu_storage import Tablet, backup_directory


def test_a_real_server_starts_on_a_repeated_backup_with_the_same_checksum(kudu: oracle.KuduBinaries,
                                                                          tmp_path: Path) -> None:
    out, rng, model = tmp_path / "fs", random.Random(1), Model()
    with Tablet.create(tmp_path / "wal", model_schema(), fs_data_dirs=[tmp_path / "a", tmp_path / "b"],
                       segment_size="64KiB", rowset_size=6000, maintenance="manual") as tablet:
        def write() -> None:
            write_batch(tablet, model, [random_operation(rng) for _ in range(100)])

        for _ in range(4):
            write()
            tablet.flush()
        tablet.backup(out)
        tablet.maintenance.merge([rowset["id"] for rowset in tablet.stats()["layout"]][:2])
        write()
        assert tablet.backup(out).reused_bytes
        checksum, count = tablet.checksum(), tablet.count()
    checked = kudu.run("fs", "check", f"--fs_wal_dir={out}", check=True).stdout
    for line in ("missing blocks: 0", "orphaned blocks: 0", "incomplete LBM containers: 0", "LBM partial records: 0"):
        assert re.search(line, checked, re.IGNORECASE), checked
    with oracle.cluster_on_replica(kudu, out, tmp_path / "cluster") as cluster:
        assert list(cluster.checksums().values()) == [checksum]
        backup_directory(cluster.tservers[0].root, tmp_path / "of the server")
    with Tablet.open(tmp_path / "of the server", read_only=True) as restored:
        assert restored.checksum() == checksum
    # That server had a copy of the files in directories that it had formatted. This one has the backup itself.
    with running(kudu, tmp_path) as server:
        assert server.bootstrap(tablet.tablet_id).complete and len(server.dump_rows(tablet.tablet_id)) == count
