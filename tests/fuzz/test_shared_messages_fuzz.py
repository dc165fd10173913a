"""Corrupt messages on a shared directory's socket end at most their own connection."""
import collections
import contextlib
import os
import pickletools
import random

import pytest
from support.effort import tries
from support.sharing import people_schema

from kudu_storage import Log, Tablet
from kudu_storage._native.tablet import is_plain_pickle, message, take_messages
from kudu_storage.embedded.shared.messages import REQUEST, decode, encode
from kudu_storage.errors import Unsupported

REQUESTS = [("look_up", ("get", (1,), None)), ("read", (1, None, None, None, 0)), ("log", ("get", (1,), {})),
            ("anchor", (1, 1, "audit")), ("read_batches", (1, 1, 100)), ("release", (1,)), ("flush", ()),
            ("withdraw", (1, True)), ("describe", (0,)), ("status", ()), ("get", (1,))]
VALUES = [None, -1, 0, 1 << 70, 0.5, "", "close", b"\xff", [], [None], (), (1, 2), {}]


def test_messages_are_found_wherever_the_stream_is_cut():
    luck = random.Random(1)
    sent = [(luck.randrange(6), number, luck.randbytes(luck.choice([0, 1, 100]))) for number in range(tries(2000))]
    stream, received, found = b"".join(message(*parts) for parts in sent), bytearray(), []
    while stream:
        size = luck.randrange(200)
        received += stream[:size]
        stream = stream[size:]
        found += take_messages(received)
    assert (found, received) == (sent, b"")


@pytest.mark.parametrize("value", [os.getpid, open, collections.OrderedDict(), Log, KeyboardInterrupt()])
def test_a_message_can_name_only_values(value):
    with pytest.raises(Unsupported, match="cannot be sent"):
        decode(encode(value))


def test_a_pickle_counts_as_plain_only_if_it_has_no_other_opcode():
    luck = random.Random(3)
    plain = [None, True, -1, 7, 300, 1 << 20, 1 << 70, 0.5, "é", "c" * 300, b"c", b"R" * 300, (), []]
    allowed = {opcode.name for opcode, _, _ in pickletools.genops(encode([plain, *zip(plain, plain, strict=True),
                                                                          (False,), (1, 2, 3), tuple(plain), [1]]))}
    for _ in range(tries(3000)):
        value = tuple(luck.choices(plain, k=luck.randrange(6)))
        body = encode(value)
        assert is_plain_pickle(body) and decode(body) == value
        place, inserted = luck.randrange(len(body)), luck.choice([b"", b"c", b"\x93", b"R", luck.randbytes(1)])
        body = body[:place] + inserted + body[place + luck.randrange(2):]
        if is_plain_pickle(body):
            with contextlib.suppress(ValueError):
                for opcode, _, _ in pickletools.genops(body):
                    assert opcode.name in allowed


def test_a_corrupt_request_leaves_the_owner_serving(tmp_path):
    luck = random.Random(2)
    with Tablet.create(tmp_path, people_schema(), shared=True), Tablet.open(tmp_path, shared=True) as guest:
        guest.new_session("sync").apply(guest.new_insert((1, "first")))
        for _ in range(tries(400)):
            name, arguments = luck.choice(REQUESTS)
            body = encode((name, [luck.choice(VALUES) if luck.random() < 0.4 else own for own in arguments]))
            if luck.random() < 0.3:
                body = body[:luck.randrange(len(body))]
            connection = guest._backend._membership.link._election._greet(lambda: None)
            with contextlib.closing(connection):
                connection.send(message(REQUEST, 1, body))
                assert connection.receive()
        guest.new_session("sync").apply(guest.new_insert((2, "last")))
        assert guest.get_many([1, 2]) == [(1, "first"), (2, "last")]
