"""When the master suspects that a tablet server has missed heartbeats."""
from types import SimpleNamespace

import pytest

from kudu_servers.master.state import tservers
from kudu_storage.common.protos import pb


@pytest.mark.parametrize(("gaps_s", "silent_s", "is_doubtful"), [
    ((1, 1, 1), 4, False), ((1, 1, 1), 6, True),
    ((1, 30, 1), 6, True),                  # one stall
    ((30, 30, *[1] * 3600), 6, True),       # two stalls, an hour ago
    ((16, 16, 0.1, 0.1), 17, False),        # a long interval, and then two heartbeats that report changes
    ((16, 16), 33, True)])
def test_silence_is_measured_against_the_interval_of_the_heartbeats(monkeypatch, gaps_s, silent_s, is_doubtful):
    clock = SimpleNamespace(now_s=0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(tservers, "time", clock)
    server = tservers.TServer(pb.NodeInstancePB(permanent_uuid=b"a"), pb.ServerRegistrationPB(), "")
    connection = SimpleNamespace(end_callbacks=[])
    for gap_s in gaps_s:
        clock.now_s += gap_s
        server.heard(connection)
    clock.now_s += silent_s
    assert server.is_doubtful == is_doubtful
