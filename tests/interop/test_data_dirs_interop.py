"""Tablets whose blocks lie in several data directories: ours in a real server's hands, and a real server's in ours."""
import random
import re
import shutil
from pathlib import Path

from click.testing import CliRunner
from support.real_kudu import oracle
from support.taking_turns import ours, people, running, theirs, write_some

from kudu_storage import Tablet
from kudu_storage.cli.fs import fs
from kudu_storage.fs.extension import add_data_directories
from kudu_storage.fs.file_system import check_file_system
from kudu_storage.fs.roots import server_roots

OPTIONS = {"segment_size": "64KiB", "rowset_size": 6000, "maintenance": "manual"}


def holding_blocks(data_dirs: list[Path]) -> int:
    """How many of the directories."""
    return sum(any(path.stat().st_size for path in (directory / "data").glob("*.data")) for directory in data_dirs)


def test_a_real_server_and_this_package_take_turns_on_several_directories(kudu: oracle.KuduBinaries,
                                                                          tmp_path: Path) -> None:
    root, data_dirs = tmp_path / "fs", [tmp_path / f"disk{number}" for number in range(4)]
    flag = f"--fs_data_dirs={','.join(map(str, data_dirs))}"
    model: dict[int, tuple[str | None, int, int | None]] = {}
    with Tablet.create(root, people(), table_name="people", fs_data_dirs=data_dirs[:3], **OPTIONS) as tablet:
        tablet_id = tablet.tablet_id
    assert add_data_directories(server_roots(root, data_dirs)) == data_dirs[3:]
    for turn in range(3):
        with Tablet.open(root, fs_data_dirs=data_dirs, **OPTIONS) as tablet:
            assert ours(tablet) == model
            for step in range(4):
                write_some(tablet, model, 10 * turn + step)
                tablet.flush()
            tablet.compact()
            write_some(tablet, model, 10 * turn + 9)
            assert len(tablet.stats()["data_dirs"]) == 3
        assert holding_blocks(data_dirs) == 3           # of a group of three
        checked = kudu.run("fs", "check", f"--fs_wal_dir={root}", flag, check=True).stdout
        for line in ("4 data directories", "missing blocks: 0", "orphaned blocks: 0"):
            assert re.search(line, checked, re.IGNORECASE), checked
        with running(kudu, tmp_path, flag) as server:
            log = server.bootstrap(tablet_id)
            assert log.complete, log.failure
            assert theirs(server.dump_rows(tablet_id)) == model


def test_a_real_server_opens_a_file_system_whose_disk_was_replaced(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    root, data_dirs = tmp_path / "fs", [tmp_path / "kept", tmp_path / "replaced"]
    flag = f"--fs_data_dirs={','.join(map(str, data_dirs))}"
    model: dict[int, tuple[str | None, int, int | None]] = {}
    Tablet.create(root, people(), table_name="people", fs_data_dirs=data_dirs, **OPTIONS).close()
    shutil.rmtree(data_dirs[1])
    update = ["update_dirs", f"--fs_wal_dir={root}", flag]
    assert "--force" in str(CliRunner().invoke(fs, update).exception)
    warning, result = CliRunner().invoke(fs, [*update, "--force"]).output.splitlines()
    assert "uses a directory that is lost" in warning and result == f"added {data_dirs[1]}"
    with Tablet.open(root, fs_data_dirs=data_dirs, **OPTIONS) as tablet:
        write_some(tablet, model, 1)
        tablet.flush()
    kudu.run("fs", "check", f"--fs_wal_dir={root}", flag, check=True)
    with running(kudu, tmp_path, flag) as server:
        assert server.bootstrap(tablet.tablet_id).complete
        assert theirs(server.dump_rows(tablet.tablet_id)) == model


def test_a_real_server_serves_several_tables_of_one_file_system(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    models: dict[str, dict[int, tuple[str | None, int, int | None]]] = {"first": {}, "second": {}}
    tablets = {name: Tablet.create(tmp_path / "fs", people(), table_name=name, **OPTIONS) for name in models}
    for step in range(6):
        for number, (name, tablet) in enumerate(tablets.items()):
            write_some(tablet, models[name], 10 * number + step)
            if step % 2:
                tablet.flush()
    for tablet in tablets.values():
        tablet.close()
    with running(kudu, tmp_path) as server:
        for name, tablet in tablets.items():
            assert server.bootstrap(tablet.tablet_id).complete
            assert theirs(server.dump_rows(tablet.tablet_id)) == models[name]
    for name, model in models.items():
        with Tablet.open(tmp_path / "fs", table_name=name, **OPTIONS) as again:
            assert ours(again) == model


def test_a_kudu_tablet_in_several_directories_is_writable_by_both_sides(kudu: oracle.KuduBinaries,
                                                                        tmp_path: Path) -> None:
    data_dirs = [tmp_path / f"disk{number}" for number in range(3)]
    flags = [f"--fs_data_dirs={','.join(map(str, data_dirs))}", "--maintenance_manager_polling_interval_ms=20",
             "--flush_threshold_secs=1", "--flush_threshold_mb=1"]
    with oracle.MiniCluster(kudu, tmp_path / "c", tserver_flags=flags) as cluster:
        cluster.loadgen("--num_rows_per_thread=20000", "--num_threads=2", "--keep_auto_table=true",
                        "--table_num_hash_partitions=1", "--table_num_range_partitions=1")
        (checksum,) = cluster.checksums().values()
        cluster.stop()
        root = cluster.tservers[0].root
        rng = random.Random(1)
        with Tablet.open(root, fs_data_dirs=data_dirs, maintenance="manual") as tablet:
            assert (tablet.count(), tablet.checksum()) == (40000, checksum)
            keys = [row[0] for row in tablet.scanner().set_limit(2000).read_all_tuples()]
            name, other = tablet.schema.names[:2]
            for _ in range(4):
                session = tablet.new_session()
                for key in rng.sample(keys, 300):
                    session.apply(session.new_update({name: key, other: rng.randrange(1 << 30)}))
                session.flush()
                tablet.flush()
            tablet.compact()
            changed = tablet.checksum()
            assert changed != checksum
        report = check_file_system(server_roots(root, data_dirs))
        assert (report.missing, len(report.data_dirs)) == ([], 3)
        assert holding_blocks(data_dirs) == 3
        cluster.start()
        assert list(cluster.checksums().values()) == [changed]
