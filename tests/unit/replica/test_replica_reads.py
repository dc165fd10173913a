"""Who waits for what before a read is served."""
import asyncio

from consensus.member.reads import Reads
from consensus.raft.inputs import ReadBarrier


def test_a_read_waits_until_its_read_index_is_applied() -> None:
    async def main() -> None:
        fed: list[ReadBarrier] = []
        reads = Reads(asyncio.get_running_loop(), fed.append)
        late, early = reads.ask(), reads.ask()
        await asyncio.sleep(0)
        (barrier,) = fed
        behind = reads.ask()
        await asyncio.sleep(0)
        reads.ready(barrier.token, 7, 5)
        reads.ready(fed[1].token, 5, 5)
        assert behind.result() == 5
        reads.applied(6)
        assert not late.done() and not early.done()
        reads.applied(9)
        assert (late.result(), early.result()) == (7, 7)
    asyncio.run(main())


def test_a_read_needs_no_operation_after_its_read_index() -> None:
    async def main() -> None:
        fed: list[ReadBarrier] = []
        reads = Reads(asyncio.get_running_loop(), fed.append)
        read = reads.ask()
        await asyncio.sleep(0)
        reads.ready(fed[0].token, 7, 5)
        reads.applied(7)
        assert read.done() and read.result() == 7
    asyncio.run(main())
