"""A service that follows docs/recovery.md with a real S3 server, and with keys that are limited to one prefix."""
import json
import os
import re
import shlex
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner
from pyarrow.fs import FileSystem
from support.models.backed_up_service import Service, moment
from support.servers.s3 import limited_address, minio, s3_address

from kudu_storage.cli.main import root
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.recovery.repository import access

pytestmark = pytest.mark.real_time
GUIDE = Path(__file__).resolve().parents[2] / "docs/recovery.md"
DAYS, DAY = 30, from_micros(86_400_000_000)


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with minio(tmp_path_factory.mktemp("minio")) as port:
        FileSystem.from_uri(s3_address(port, "bucket") + "&allow_bucket_creation=true")[0].create_dir("bucket")
        yield port


@pytest.mark.parametrize("kind", ["log", "tablet"])
def test_a_month_is_backed_up_expired_and_restored_on_an_empty_machine(tmp_path, monkeypatch, port, kind):
    """Only the dates of backups are simulated, because S3 refuses requests from a clock that is far off."""
    def run(line, *more):
        done = CliRunner().invoke(root, [*shlex.split(line.replace("safe/archive", shlex.quote(url)))[1:], *more],
                                  catch_exceptions=False)
        assert done.exit_code == 0 and "warning" not in done.output, (line, done.output)
        return done.stdout

    def use_machine(name):
        (tmp_path / name).mkdir()
        monkeypatch.chdir(tmp_path / name)
        monkeypatch.setenv("TMPDIR", str(tmp_path / name))
        monkeypatch.setattr(os, "uname", lambda: os.uname_result((system[0], name, *system[2:])))

    blocks = re.findall(r"```sh\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    cron, [listing], [restore] = map(str.splitlines, blocks[:3])
    url, system, now, times = limited_address(monkeypatch, port, f"bucket/{kind}"), os.uname(), access.now, []
    shop = Service(kind, location=url)
    use_machine("old")
    with shop.open() as store:
        log = store if kind == "log" else store.log
        for day in range(DAYS):
            monkeypatch.setattr(access, "now", lambda day=day: now() - (DAYS - 1 - day) * DAY)
            shop.add(store, day)
            times.append(moment())
            if day % 4 == 0:
                store.flush()
            log.flush_archive(60)       # as archive_timeout does within a minute
            for line in cron if day % 7 == 1 else cron[:1]:      # The others run weekly here, to save time.
                run(line)
        shop.add(store, DAYS)
    use_machine("new")
    shutil.rmtree(tmp_path / "old")

    [branch] = json.loads(run(listing, "--report", "json"))
    [found] = branch["logs"]
    assert len(branch["backups"]) == 15 and len(found["spans"]) == 1 and not found["problems"]
    assert "wal-000000010" not in run("kudu-storage wal grep safe/archive")
    assert len(run("kudu-storage wal grep", url.replace("?", f"/{found['tablet_id']}?"), "--since",
                   times[20].isoformat(), "--until", times[22].isoformat()).splitlines()) == 2
    assert [shop.restored(at=times[day]) for day in (15, 22)] == [[*range(16)], [*range(23)]]

    run(restore)
    monkeypatch.chdir("new")
    shop.write(DAYS + 1)
    for line in cron:
        run(line)
    assert shop.restored() == [*range(DAYS + 2)]
