"""Programs that exit without closing a shared log or tablet."""
import subprocess
import sys
import textwrap

import pytest
from support.sharing import people_schema
from support.waiting import WAIT_S

from kudu_storage import Log, Tablet
from kudu_storage.wal.tools.verify import verify

pytestmark = pytest.mark.real_time


def run(program, path):
    done = subprocess.run([sys.executable, "-c", "import sys\npath = sys.argv[1]\n" + textwrap.dedent(program), path],
                          capture_output=True, text=True, timeout=WAIT_S)
    assert (done.returncode, done.stderr) == (0, "")


def test_the_appends_of_a_program_are_written_at_its_exit_even_after_a_recovery(tmp_path):
    run("""
        import errno
        from kudu_storage import Log

        first, second = (Log.open(path, create=True, shared=True) for _ in range(2))
        first._backend.writable().writer.poison(errno.EIO)
        second.append(b"entry")
        """, tmp_path)
    with Log.open(tmp_path) as log:
        assert list(log.payloads()) == [b"entry"]


def test_a_new_owner_closes_its_tablet(tmp_path):
    Tablet.create(tmp_path, people_schema()).close()
    run("""
        from kudu_storage import Tablet

        first, second = (Tablet.open(path, shared=True) for _ in range(2))
        first.close()
        second.new_session("sync").apply(second.new_insert((1, "x")))
        """, tmp_path)
    last = verify(next(tmp_path.glob("wals/*"))).segments[-1]
    assert last.footer and last.commits == last.replicates > 0


def test_a_program_exits_although_a_daemon_thread_keeps_appending(tmp_path):
    with Log.open(tmp_path, create=True, shared=True) as log:
        run("""
            import contextlib, threading
            from kudu_storage import Log
            from kudu_storage.errors import LogClosed

            def append():
                with contextlib.suppress(LogClosed):
                    while True:
                        for _ in range(1000):
                            log.append(b"entry")
                        has_begun.set()

            log, has_begun = Log.open(path, shared=True, when_full="wait"), threading.Event()
            threading.Thread(target=append, daemon=True).start()
            has_begun.wait()
            """, tmp_path)
        assert log.last.index >= 1000
