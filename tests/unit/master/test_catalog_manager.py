"""How a master changes between following and leading."""
import asyncio

from support.waiting import in_loop

from kudu_servers.master import Master
from kudu_servers.master.leader.signal import Signal


@in_loop
async def test_a_role_task_ends_although_its_timeout_expires_in_the_same_iteration(tmp_path):
    """A timeout cancels its task too, and takes that back. A follower that rests so must still come to lead."""
    async def follow():
        await Signal().until(lambda: False, 0)
        await asyncio.Event().wait()

    async with Master(fs_wal_dir=tmp_path, rpc_bind_addresses="127.0.0.1:0", webserver_enabled=False) as master:
        await master.ready()
        manager = master.catalog_manager
        own, duty = manager._role_task, asyncio.create_task(follow())
        while not duty.cancelling():
            await asyncio.sleep(0)
        manager._role_task = duty
        try:
            async with asyncio.timeout(10):
                await manager._end_role_task()
        finally:
            manager._role_task = own
        assert duty.cancelled()
