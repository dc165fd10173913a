"""A tablet server that archives its WAL segments."""
import pytest
from support.servers.tablet_calls import Caller, tablet_id
from support.servers.web_pages import samples_at, value_of
from support.waiting import in_loop, until, until_result

from kudu_servers.base.health import SERVICE
from kudu_servers.tserver.server import TabletServer
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument
from kudu_storage.rpc import Proxy
from kudu_storage.wal.reader import open_segment

ALONE = ("--tserver_master_addrs=", "--rpc_bind_addresses=127.0.0.1:0")
ONE = tablet_id(1).decode()


def committed_in(timeline):
    indexes = set()
    for path in timeline.glob("wal-*"):
        with open_segment(path) as segment:
            indexes |= {entry.commit.commited_op_id.index for chunk in segment.scan() for body in chunk
                        for entry in pb.LogEntryBatchPB.FromString(body).entry if entry.HasField("commit")}
    return indexes


@pytest.mark.slow
@in_loop
async def test_a_quiet_replica_is_archived_and_a_failing_archive_is_reported(tmp_path):
    archive = tmp_path / "archive"
    archive.touch()
    async with TabletServer(*ALONE, fs_wal_dir=tmp_path / "server", log_archive_dir=archive,
                            log_archive_timeout_sec=0.1) as server:
        caller, timeline = Caller(server.address, server.uuid), archive / server.uuid / ONE

        async def metric(name):
            return value_of(await samples_at(server), f"kudu_tablet_log_archive_{name}")

        async def health():
            return (await Proxy(caller.channel, SERVICE).call("CheckHealth", pb.CheckHealthRequestPB())).message

        await caller.create(1)
        await caller.write(1, range(10))
        server.manager.find(ONE).store.log.writer.roll(1)
        await until_result(lambda: metric("failing"))
        assert "Not a directory" in (await health()).archive_failure and await metric("pending_bytes") > 0
        archive.unlink()
        await caller.write(1, range(10, 20))
        last = server.manager.find(ONE).store.log.last.index
        await until(lambda: last in committed_in(timeline))
        assert not await metric("failing") and not (await health()).archive_failure_count
        await caller.write(1, range(20, 30))
        await caller.channel.close()
    assert last + 1 in committed_in(timeline)


def test_the_flags_are_checked_and_shown_without_secrets(tmp_path):
    for flags in ({"log_archive_timeout_sec": 5}, {"log_archive_dir": "s3://user:hid/den@bucket"}):
        with pytest.raises(InvalidArgument, match="--log_archive_dir") as refused:
            TabletServer(*ALONE, fs_wal_dir=tmp_path, **flags)
        assert "hid" not in str(refused.value)
    server = TabletServer(*ALONE, fs_wal_dir=tmp_path, log_archive_dir="s3://user:hidden@bucket/wal/?scheme=http")
    assert server.flags.shown("log_archive_dir", False) == "s3://bucket/wal"
    assert server._archive.subdirectory("id").target == "s3://user:hidden@bucket/wal/id?scheme=http"
