"""What an RPC server remembers of its calls, and the histograms that it and a log count in."""
import asyncio

from support.waiting import in_loop

from kudu_storage import Log
from kudu_storage._native.base import BOUNDS_S, Durations
from kudu_storage.rpc import CallRefused, Channel, Method, Server, Service, ServiceRegistry
from kudu_storage.rpc.call_log import SLOW_CALLS_MAX, CallLog
from kudu_storage.rpc.options import ServerOptions


def test_a_bound_belongs_to_its_bucket():
    durations = Durations()
    assert durations.bound_s(0.5) is None
    for seconds in (0, 16e-6, 17e-6, 1000):
        durations.add(seconds)
    assert [durations.bound_s(share) for share in (0.5, 0.75, 1)] == [16e-6, 32e-6, None]


def test_a_log_counts_in_the_same_buckets(tmp_path):
    with Log.open(tmp_path / "log", create=True) as log:
        log.append(b"x").wait()
        counts, total_s = log.writer.durations(of_syncs=False)
        expected = Durations()
        expected.add(total_s)
        assert counts == expected.counts and len(counts) == len(BOUNDS_S) + 1
        assert sum(log.writer.durations(of_syncs=True)[0]) == log.stats()["syncs"] > 0


@in_loop
async def test_calls_leave_the_running_ones_however_they_end_and_no_text_of_theirs_is_kept():
    def refuse(_):
        raise CallRefused("secret")

    async def later(_):
        return b"secret"

    records, registry = [], ServiceRegistry()
    log = CallLog(records.append, slow_s=0)
    registry.add(Service("s", {"Now": lambda _: b"secret", "Later": later, "Refused": refuse}, together={
        "Together": lambda calls: calls.set_result([b""] * len(calls.call_ids)), "AllRefused": refuse}))
    server = Server(registry, ServerOptions(call_log=log))
    channel = Channel(*await server.start())
    names = ["Now", "Later", "Refused", "Together", "AllRefused"]
    await asyncio.gather(*(channel.call(Method("s", name), b"secret") for name in [*names, "Unknown"]
                           for _ in range(50)), return_exceptions=True)
    (connection,) = server.connections
    assert not connection.running and {name for _, name in log.methods} == set(names)
    assert [(log.methods["s", name].durations.count, log.methods["s", name].refused_count) for name in names[:3]] == [
        (50, 0), (50, 0), (50, 50)]
    assert list(log.slow) == records[::-1][:SLOW_CALLS_MAX] and "secret" not in repr(records)
    await channel.close()
    await server.stop()
