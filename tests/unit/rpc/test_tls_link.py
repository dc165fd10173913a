"""A TlsLink whose session ends while responses are still queued."""
import asyncio
from unittest.mock import Mock

import pytest
from support.rpc.authority import Authority
from support.rpc.rpc_pair import turns
from support.virtual_time import run

from kudu_storage.rpc.core._native import Outgoing
from kudu_storage.rpc.negotiation.tls import TlsSession, client_context
from kudu_storage.rpc.tls_link import TlsLink

CORRUPT_RECORD = b"\x17\x03\x03\x00\x20" + bytes(32)


@pytest.fixture
def sessions(tmp_path):
    client = TlsSession(client_context(None))
    server = TlsSession(Authority(tmp_path / "ca").context(), server_side=True)
    data = b""
    while not server.is_ready:
        data = server.shake_hands(client.shake_hands(data))
    return client, server


def responding_link(session):
    """A link whose owner responds to all that it receives, and the link below it."""
    below, owner = Mock(queued_bytes=0), Mock()
    link = TlsLink(asyncio.get_running_loop(), below, session, owner)
    owner.room.return_value = memoryview(bytearray(len(b"request")))
    owner.received.side_effect = lambda count: link.send(Outgoing((b"response",), 8), now=False)
    return link, below


@pytest.mark.parametrize("is_corrupt", [False, True])
@pytest.mark.parametrize("came_early", [False, True])
def test_requests_that_arrive_with_the_end_of_the_session_get_no_response(sessions, is_corrupt, came_early):
    client, server = sessions

    async def main():
        errors = []
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: errors.append(context))
        link, below = responding_link(server)
        data = client.encrypted([b"request"]) + (CORRUPT_RECORD if is_corrupt else client.farewell())
        if came_early:
            link.received_before(data)
        else:
            link.room()[:len(data)] = data
            link.received(len(data))
        await turns()
        assert errors == []
        assert below.method_calls[-1][0] == "abort"
        assert link.queued_bytes == 0

    run(main())
