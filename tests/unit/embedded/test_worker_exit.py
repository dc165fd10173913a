"""A worker of `multiprocessing` writes all that it has queued when it ends, however it was started."""
import subprocess
import sys

import pytest

from kudu_storage import Log, Tablet, schema_of

# Which of its hooks a worker runs, and in which order, depends on the start method and on Python's version.
PROGRAM = """
import atexit, multiprocessing.util, os, sys

method, importer, shared = sys.argv[1], sys.argv[2], sys.argv[3] == "True"
if importer == "parent":
    from kudu_storage import Log, Tablet

def write(name):
    os.write(1, f"{name} ".encode())
    log.append(name.encode())
    session.apply(tablet.new_insert((name,)))

def work():
    global log, tablet, session
    atexit.register(write, "first-atexit")
    from kudu_storage import Log, Tablet
    log, tablet = Log.open("log", shared=shared), Tablet.open("table", shared=shared)
    session = tablet.new_session("background", flush_interval=3600)
    atexit.register(write, "second-atexit")
    multiprocessing.util.Finalize(None, write, ["finalizer"], exitpriority=0)
    multiprocessing.set_start_method("spawn", force=True)       # for workers of its own
    write("work")

if __name__ == "__main__":
    worker = multiprocessing.get_context(method).Process(target=work)
    worker.start()
    worker.join()
    sys.exit(worker.exitcode)
"""


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
@pytest.mark.parametrize("importer", ["parent", "worker"])
@pytest.mark.parametrize("shared", [False, True])
def test_a_workers_exit_hooks_can_write(tmp_path, method, importer, shared):
    Log.open(tmp_path / "log", create=True).close()
    Tablet.create(tmp_path / "table", schema_of({"name": "string key"})).close()
    (tmp_path / "program.py").write_text(PROGRAM)
    done = subprocess.run([sys.executable, "program.py", method, importer, str(shared)], cwd=tmp_path,
                          capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")
    written = done.stdout.split()
    assert {"work", "finalizer"} <= set(written)
    with Log.open(tmp_path / "log") as log, Tablet.open(tmp_path / "table") as tablet:
        assert [payload.decode() for payload in log.payloads()] == written
        assert [name for name, in tablet.scanner().ordered()] == sorted(written)


@pytest.mark.parametrize(("start", "end", "count"), [
    ("ThreadPoolExecutor().submit(start).result()", "", 1), ("atexit.register(start)", "", 1),
    ("start()", "os._exit(0)", 0), ("start()", "os._exit = lambda status, wrapped=os._exit: wrapped(status)", 1)])
def test_any_thread_may_fork_a_worker_whose_own_os_exit_stays_immediate(tmp_path, start, end, count):
    Tablet.create(tmp_path, schema_of({"name": "string key"})).close()
    subprocess.run([sys.executable, "-c", f"""if True:
        import atexit, multiprocessing, os
        from concurrent.futures import ThreadPoolExecutor
        from kudu_storage import Tablet
        def work():
            global tablet, session
            tablet = Tablet.open(".")
            session = tablet.new_session("background", flush_interval=3600)
            session.apply(tablet.new_insert(("row",)))
            {end}
        def start():
            (worker := multiprocessing.get_context("fork").Process(target=work)).start()
            worker.join()
        {start}
        """], cwd=tmp_path, check=True, timeout=120)
    with Tablet.open(tmp_path) as tablet:
        assert tablet.count() == count
