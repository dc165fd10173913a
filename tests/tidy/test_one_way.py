"""Each of these jobs has one implementation, which all other modules use."""
import re

import pytest
from tidy.sources import SOURCES, name_of

# A job, the text that betrays another implementation, and the files that may have it.
JOBS = {
    "await blocking work: common/background/blocking.py": (
        r"run_in_executor\(|(?<!`)asyncio\.to_thread\(", {"common/background/blocking.py"}),
    "limit a wait: asyncio.timeout()": (
        r"(?<!`)asyncio\.wait_for\(", set()),
    "protect work from a cancellation: common/background/tasks.py": (r"(?<!`)asyncio\.shield\(", set()),
    "await another thread's future: common/background/blocking.py": (
        r"(?<!`)asyncio\.wrap_future\(", {"common/background/blocking.py"}),
    "start a task: common/background/tasks.py": (r"(?<!`asyncio)\.(create_task|ensure_future)\(", {
        "common/background/tasks.py",
        "client/admin/checksums.py"}),     # It has a TaskGroup.
    "run hooks at a fork: common/process/forks.py": (r"register_at_fork\(", {
        "common/process/forks.py",
        "common/process/parent_sockets.py",            # It also acts before a fork.
        "_native/base/uninterrupted.pyx"}),     # It keeps its own record of the main thread.
    "keep a value for each process: common/process/forks.py": (
        r"setdefault\(\s*os\.getpid\(\)|\[os\.getpid\(\)\]", set()),
    "replace a file durably: fs/files/replacement.py": (r"(rename|os\.replace)\((self\._)?temporary", {
        "fs/files/replacement.py",
        "fs/files/output_file.py",                  # A user's file has the user's permissions, and no Disk.
        "tablet/replica/copy/copied_files.py"}),     # It is written over many calls.
    "ask whether a pathlib.Path is there: fs/files/presence.py": (
        r"(?<!entry)(?<!os\.path)\.(exists|is_dir|is_file|is_symlink)(\(\)|,)", {
            "fs/files/presence.py",
            "wal/archive/timelines.py"}),       # A timeline has a method of that name.
    "sync a directory: Disk.sync_dir() or sync_path()": (r"def _?sync_dir(ectory)?\((?!self)", set()),
    "name a constant that some builds of Python lack: common/linux.py": (
        r"fcntl\.F_OFD_|os\.O_PATH|os\.RWF_|time\.CLOCK_BOOTTIME", set()),
    "parse a duration: common/times.py": (r"""["']min["']: *60""", {"common/times.py"}),
    "print a time in UTC: common/times.py or hybrid_time.py": (
        r"""fromtimestamp\(.*(%dT%H|isoformat)|replace\("\+00:00", "Z"\)""", {"common/times.py"}),
    "parse or print a size: common/sizes.py": (r"""["']KiB["']|KMGTPE""", {
        "common/sizes.py",
        "cli/table.py"}),       # It prints sizes exactly as Kudu's tool does.
    "print a command with a value in it: common/shell.py": (
        r"""f["'].*(`kudu-storage|["']kudu-storage [a-z]|mkdir|chown|`touch|`rm)[^`"';]*\{""", set()),
    "count a noun: common/report_text.py": (r"def counted\(", {"common/report_text.py"}),
}


@pytest.mark.parametrize("job", JOBS)
def test_a_job_has_one_implementation(job):
    pattern, allowed = JOBS[job]
    found = {name_of(path) for path in SOURCES if re.search(pattern, path.read_text())}
    assert found == {f"kudu_storage/{name}" for name in allowed}
