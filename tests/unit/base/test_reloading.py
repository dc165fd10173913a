"""The reloader notices every kind of replacement, and keeps the last good version."""
import os
from contextlib import closing

import pytest
from support.waiting import in_loop, until

from kudu_servers.base.reloading import Reloader


@in_loop
async def test_a_file_is_reloaded_however_it_is_replaced(tmp_path):
    def write(path, text):
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        os.utime(path, (0, 0))

    write(tmp_path / "a/file", "1")
    (tmp_path / "data").symlink_to("a")
    path, applied = tmp_path / "data/file", []
    with closing(Reloader(0.01)) as reloader:
        watch = await reloader.watch("file", [path], path.read_text, applied.append)
        write(tmp_path / "b/file", "2")
        (tmp_path / "next").symlink_to("b")
        (tmp_path / "next").replace(tmp_path / "data")      # as Kubernetes updates a secret
        await until(lambda: watch.value == "2")
        changed_ns = path.stat().st_ctime_ns
        while path.stat().st_ctime_ns == changed_ns:
            write(path, "3")        # as `cp -p` does: the inode, the size and the modification time stay
        await until(lambda: watch.value == "3")
        path.unlink()
        await until(lambda: watch.failure)
        write(path, "4")
        await until(lambda: watch.failure is None)
        reloader.request()
        await until(lambda: applied == [*"12344"])


@in_loop
async def test_a_failure_is_logged_once_and_retried_although_the_files_stay_the_same(tmp_path, caplog):
    texts = ["bad", "1", "bad", "bad", "bad", "2"]
    with closing(Reloader(0.01)) as reloader:
        with pytest.raises(ValueError, match="bad"):
            await reloader.watch("file", [tmp_path], lambda: int(texts.pop(0)))
        watch = await reloader.watch("file", [tmp_path], lambda: int(texts.pop(0)))
        reloader.request()
        await until(lambda: watch.value == 2)
        assert reloader.watches == [watch] and watch.failure is None and caplog.text.count("cannot reload") == 1


@in_loop
async def test_a_file_that_changes_while_it_is_read_is_not_applied(tmp_path):
    def load():
        if (text := path.read_text()) == "half":
            path.write_text("half and half")
        return text

    path, applied = tmp_path / "file", []
    path.write_text("old")
    with closing(Reloader(0.01)) as reloader:
        await reloader.watch("file", [path], load, applied.append)
        path.write_text("half")
        await until(lambda: len(applied) > 1)
    assert applied == ["old", "half and half"]


@in_loop
async def test_a_pipe_is_read_only_once(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    reloader = Reloader()
    assert (await reloader.watch("pipe", [tmp_path / "pipe"], lambda: 1)).value == 1 and not reloader.watches
