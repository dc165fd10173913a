"""The cipher beside the package `cryptography`, and the parsers of headers and keys."""
import base64
import contextlib
import random
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.keywrap import aes_key_wrap
from support.files.encryption import KEY, OTHER_KEY, key_file

from kudu_storage._native.base import ServerKey, unwrap_key, wrap_key
from kudu_storage.errors import BadFormat, InvalidArgument, MissingKey
from kudu_storage.fs.files.key_text import parse_key, run_key_command
from kudu_storage.keys import read_key_file


@pytest.mark.parametrize("server_bytes", [16, 24, 32])
@pytest.mark.parametrize(("algorithm", "file_bytes"), list(enumerate([16, 24, 32])))
def test_headers_and_keystreams_have_kudus_format(server_bytes: int, algorithm: int, file_bytes: int) -> None:
    server_key, data = ServerKey(KEY[:server_bytes], file_bytes), random.Random(0).randbytes(1000)
    header, cipher = server_key.new_file()
    assert header[:8] == b"kuduenc" + bytes([algorithm]) and header[40:] == bytes(24)
    assert header != server_key.new_file()[0]
    file_key = Cipher(algorithms.AES(KEY[:server_bytes]), modes.ECB()).decryptor().update(header[8:40])[:file_bytes]
    rewrapped = ServerKey(OTHER_KEY).cipher_of(ServerKey(OTHER_KEY).header_of(server_key.cipher_of(header)))
    for offset in (*range(64, 81), (1 << 36) - 5):
        counter, skipped = divmod(offset, 16)
        twin = Cipher(algorithms.AES(file_key), modes.CTR(counter.to_bytes(16, "big"))).encryptor()
        expected = twin.update(bytes(skipped) + data)[skipped:]
        assert cipher.apply(data, offset) == rewrapped.apply(data, offset) == expected


def test_a_wrapped_key_opens_only_intact_and_with_its_key() -> None:
    wrapped = wrap_key(KEY, OTHER_KEY)
    assert wrapped == aes_key_wrap(KEY, OTHER_KEY) and unwrap_key(KEY, wrapped) == OTHER_KEY
    assert unwrap_key(OTHER_KEY, wrapped) is None
    assert [size for size in range(80) if unwrap_key(KEY, (wrapped * 2)[:size])] == [40]


def test_a_short_header_or_an_unknown_algorithm_is_refused() -> None:
    header = ServerKey(KEY).new_file()[0]
    for bad in [header[:size] for size in range(64)] + [header[:7] + bytes([n]) + header[8:] for n in range(3, 256)]:
        with pytest.raises(BadFormat):
            ServerKey(KEY).cipher_of(bad)


@pytest.mark.parametrize("text", [KEY.hex(), KEY.hex().upper(), base64.b64encode(KEY).decode()])
def test_a_key_is_read_as_editors_save_it_and_never_in_part(text: str) -> None:
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        assert parse_key(f" {text}\r\n\r\n".encode(encoding), "it") == KEY
    for size in range(len(text)):
        with pytest.raises(InvalidArgument, match="256-bit") as raised:
            parse_key(text[:size].encode(), "it")
        assert text[:8] not in str(raised.value)
    rng = random.Random(0)
    for _ in range(300):
        data, at = bytearray(text.encode(rng.choice(("utf-8", "utf-16")))), rng.randrange(len(text))
        data[at:at + rng.randrange(3)] = rng.randbytes(rng.randrange(3))
        with contextlib.suppress(InvalidArgument):
            assert len(parse_key(bytes(data), "it")) == 32


def test_keys_come_from_private_files_and_from_commands_that_succeed(tmp_path: Path) -> None:
    path = key_file(tmp_path / "key", KEY)
    assert read_key_file(path) == run_key_command(f"cat {path}") == KEY
    with pytest.raises(MissingKey, match="exit status 1"):
        run_key_command(f"cat {path} {tmp_path}/missing")
    with pytest.raises(MissingKey, match="No such file"):
        read_key_file(tmp_path / "missing")
    path.chmod(0o644)
    with pytest.raises(InvalidArgument, match="world-readable"):
        read_key_file(path)
