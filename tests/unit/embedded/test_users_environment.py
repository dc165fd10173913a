"""Logs and tablets under an ordinary user's permissions, in other locales, under gevent, and while the program ends."""
import contextlib
import os
import subprocess
import sys

import pyarrow.parquet
import pytest
from support.commands import run_ours, succeeds
from support.files.encryption import KEY, OTHER_KEY, contents, key_file
from support.locales import compile_locale

from kudu_storage import Log, Tablet, schema_of
from kudu_storage.directories import Directories
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.roots import server_roots
from kudu_storage.table.row_files.parquet_directory import open_parquet


def create_tablet(path, **options):
    with Tablet.create(path, schema_of({"id": "int64 key"}), **options) as tablet:
        tablet.insert((1,))


def run(program, directory, **environment):
    done = subprocess.run([sys.executable, "-c", f"if True:{program}"], cwd=directory, capture_output=True, timeout=120,
                          env={**os.environ, **environment})
    assert (done.returncode, done.stderr) == (0, b"")


@contextlib.contextmanager
def with_mode(path, mode):
    path.chmod(mode)
    try:
        yield
    finally:
        path.chmod(0o700)


@pytest.mark.not_as_root
@pytest.mark.parametrize("directory", ["wals/*", "tablet-meta", "consensus-meta"])
def test_a_key_rotation_does_not_take_inaccessible_files_for_missing(tmp_path, directory):
    create_tablet(root := tmp_path / "table", key=KEY)
    key_file(old := tmp_path / "old", KEY), key_file(new := tmp_path / "new", OTHER_KEY)
    before = contents(root)
    with with_mode(next(root.glob(directory)), 0o600):
        done = run_ours("fs", "rotate_key", str(root), f"--encryption_key_file={old}",
                        f"--new_encryption_key_file={new}")
    assert done.returncode == 1 and "Permission denied" in done.stderr
    assert contents(root) == before


@pytest.mark.not_as_root
@pytest.mark.parametrize("read_only", [False, True])
@pytest.mark.parametrize(("name", "mode"), [("wals", 0o600), ("wals/*", 0o600), ("wals/*", 0), ("tablet-meta", 0o600),
                                            ("instance", 0)])
def test_opening_names_a_denied_permission(tmp_path, name, mode, read_only):
    create_tablet(tmp_path)
    with with_mode(next(tmp_path.glob(name)), mode), pytest.raises(KuduStorageError, match="Permission denied"):
        Tablet.open(tmp_path, read_only=read_only)
    with Tablet.open(tmp_path) as tablet:
        assert tablet.count() == 1


@pytest.mark.not_as_root
def test_log_gc_does_not_take_an_inaccessible_directory_for_a_deleted_one(tmp_path):
    with Log.open(tmp_path, create=True, segment_size="16KiB") as log:
        for _ in range(9):
            log.append(os.urandom(10_000)).wait()
        with with_mode(tmp_path, 0), pytest.raises(KuduStorageError, match="Permission denied") as raised:
            log.gc()
        assert isinstance(raised.value, PermissionError)
        assert log.append(b"entry").wait().last.index == 10


@pytest.mark.not_as_root
def test_the_place_of_the_metadata_is_not_guessed(tmp_path):
    first, second = tmp_path / "first", tmp_path / "second"
    create_tablet(tmp_path / "wal", fs_data_dirs=[first, second])
    with with_mode(first, 0):
        with pytest.raises(KuduStorageError, match="try: fs_metadata_dir"):
            server_roots(tmp_path / "wal", [first, second])
        checked = run_ours("fs", "check", f"--fs_wal_dir={tmp_path / 'wal'}", f"--fs_data_dirs={first},{second}")
    assert checked.returncode == 1 and "Permission denied" in checked.stderr


@pytest.mark.not_as_root
@pytest.mark.parametrize("mode", [0, 0o600])
def test_searches_pass_over_lost_and_found_and_name_other_closed_directories(tmp_path, caplog, mode):
    create_tablet(tmp_path / "open", table_name="seen"), create_tablet(tmp_path / "closed", table_name="unseen")
    (tmp_path / "open/lost+found").mkdir()
    with with_mode(tmp_path / "open/lost+found", mode), with_mode(tmp_path / "closed", mode):
        with Directories(tmp_path) as directories:
            assert directories.names() == ["seen"]
        assert "closed: cannot look for tables" in caplog.text and "lost+found" not in caplog.text
        succeeds("replay", str(tmp_path / "open"), "--out", str(tmp_path / "rows.csv"))
    assert (tmp_path / "rows.csv").read_text().split() == ["id", "1"]


@pytest.mark.slow
def test_a_log_can_have_a_latin_1_path(tmp_path):
    run(r"""
        from kudu_storage import Log
        with Log.open("b\xe4r", create=True) as log:
            log.append(b"entry").wait()
        """, tmp_path, LOCPATH=compile_locale("de_DE", "ISO-8859-1", tmp_path), LC_ALL="de_DE", PYTHONUTF8="0")
    with Log.open(tmp_path / os.fsdecode(b"b\xe4r")) as log:
        assert list(log.payloads()) == [b"entry"]


@pytest.mark.slow
def test_a_report_escapes_a_name_that_the_locale_cannot_encode(tmp_path):
    create_tablet(tmp_path, table_name="t\u20ac")
    printed = subprocess.check_output([sys.executable, "-m", "kudu_storage", "replay", tmp_path],
                                      env={**os.environ, "PYTHONIOENCODING": "latin-1"})
    assert rb"t\u20ac" in printed


def test_a_parquet_file_can_have_a_latin_1_path(tmp_path):
    with open(path := tmp_path / os.fsdecode(b"b\xe4r.parquet"), "wb") as file:
        pyarrow.parquet.write_table(pyarrow.table({"id": [1, 2]}), file)
    assert open_parquet(str(path)).metadata.num_rows == 2


def test_a_process_name_can_end_within_a_character(tmp_path):
    run(r"""
        import os, pathlib
        from kudu_storage.common.process.process_state import is_stopped
        pathlib.Path("/proc/self/comm").write_bytes("\u0436".encode() * 8)
        assert not is_stopped(os.getpid())
        """, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("earlier", ["atexit", "atexit, threading"])
def test_an_atexit_function_can_be_the_first_to_import_the_package(tmp_path, shared, earlier):
    create_tablet(tmp_path)
    run(f"""
        import {earlier}
        @atexit.register
        def write():
            global tablet, session
            from kudu_storage import AsyncTablet, Tablet
            tablet = Tablet.open(".", shared={shared})
            session = tablet.new_session("background", flush_interval=3600)
            session.apply(tablet.new_insert((2,)))
        """, tmp_path)
    with Tablet.open(tmp_path) as tablet:
        assert tablet.count() == 2


def test_a_finalizer_can_close_a_shared_log_after_the_exit_has(tmp_path):
    run("""
        from kudu_storage import Log
        class Service:
            log = Log.open(".", create=True, shared=True)
            def __del__(self):
                self.log.close()
        service = Service()
        """, tmp_path)


@pytest.mark.slow
def test_an_async_tablet_works_under_gevent(tmp_path):
    pytest.importorskip("gevent")
    create_tablet(tmp_path)
    run("""
        from gevent import monkey
        monkey.patch_all()
        import asyncio
        from kudu_storage import AsyncTablet
        async def main():
            async with AsyncTablet.open(".") as table:
                await table.insert((2,))
                assert await table.count() == 2
        asyncio.run(main())
        """, tmp_path)


@pytest.mark.slow
def test_a_future_of_a_greenlet_wakes_the_loop(tmp_path):
    pytest.importorskip("gevent")
    run("""
        from gevent import monkey, spawn
        monkey.patch_all()
        import asyncio, concurrent.futures
        from kudu_storage.common.background.blocking import wrap_future
        async def main():
            future = concurrent.futures.Future()
            spawn(future.set_result, 1)
            assert await wrap_future(future) == 1
        asyncio.run(main())
        """, tmp_path)


def test_greenlets_take_turns_at_a_lock_whose_holder_yields(tmp_path):
    pytest.importorskip("gevent")
    create_tablet(tmp_path)
    run("""
        from gevent import idle, joinall, monkey, spawn
        monkey.patch_all()
        from kudu_storage import Tablet
        from kudu_storage.errors import CalledWithin
        from kudu_storage.fs.blocks.container import Container
        punch, holes = Container.punch, []
        def yielding_punch(container, ranges, *, paced=False):
            holes.append(paced)
            try:
                tablet.flush()
            except CalledWithin:        # The holder itself is still refused.
                idle()
                return punch(container, ranges, paced=paced)
            raise AssertionError
        Container.punch = yielding_punch
        def serve(key):
            for _ in range(2):
                tablet.upsert((key,))
                tablet.flush()
                tablet.compact()
        with Tablet.open(".", durability="os", maintenance="manual") as tablet:
            joinall([spawn(serve, key) for key in (0, 1, 2)], raise_error=True)
            assert tablet.count() == 3
        assert holes and not any(holes)     # A greenlet does not pause while it holds the container's lock.
        """, tmp_path)
