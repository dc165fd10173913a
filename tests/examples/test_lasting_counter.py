"""examples/lasting_counter.py is killed and loses its directory again and again, with a real S3 server."""
import random
import shutil
import subprocess
import sys

import pytest
from pyarrow.fs import FileSystem
from support.servers.s3 import limited_address, minio, s3_address
from support.web_servers import EXAMPLES

from kudu_storage import archive

pytestmark = pytest.mark.real_time
LIVES, TIMEOUT_S = 20, 0.3


def test_the_counter_keeps_all_that_it_has_archived_and_needs_no_command(tmp_path, monkeypatch):
    luck, archived = random.Random(1), 0
    (tmp_path / "minio").mkdir()
    with minio(tmp_path / "minio") as port:
        FileSystem.from_uri(s3_address(port, "bucket") + "&allow_bucket_creation=true")[0].create_dir("bucket")
        url, directory = limited_address(monkeypatch, port, "bucket/counter"), tmp_path / "disk/ticks"
        for life in range(LIVES):
            with subprocess.Popen([sys.executable, EXAMPLES / "lasting_counter.py", directory, url, str(TIMEOUT_S)],
                                  stdout=subprocess.PIPE, text=True) as service:
                try:
                    found = int(service.stdout.readline().split()[1])
                    assert found >= archived
                    for _ in range(luck.randrange(40)):
                        service.stdout.readline()
                    archived = found
                    while life % 2 and archived == found:       # Every other life lasts until it has archived a tick.
                        [report] = archive.check(url, "ticks", latest=True)
                        archived = report.count or found
                finally:
                    service.kill()
            shutil.rmtree(directory.parent)
        assert archived >= LIVES // 2 and not archive.expire(url, keep=2)[0].problems
        assert [len(branch.automatic_backups) for branch in archive.list_backups(url)] == [1, 1]
        assert [(report.count >= archived, report.problems) for report in archive.check(url)] == [(True, ())]
