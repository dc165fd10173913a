"""Records: their layout, their versions, and the files that release 0.6.0 wrote in their place."""
import base64
import json
import random
import zlib
from pathlib import Path

import pytest
from support.files.encryption import KEY

from consensus.raft.configuration import Config
from consensus.replica.address_book import Given, open_book
from consensus.replica.outcome_file import Stored, read_stored, snapshot_field, stored_in_snapshot
from consensus.replica.outcomes import Outcomes
from kudu_servers.base.directories import record_mount_points
from kudu_storage import Log
from kudu_storage._native.base import bytes_field
from kudu_storage.errors import BadChecksum, BadFormat, DiskError, NewerVersion
from kudu_storage.fs import Disk
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import decode_checked, encode_checked, load_record, parse_record, replace_record
from kudu_storage.fs.files.encryption import MAGIC
from kudu_storage.fs.files.replacement import replace_file
from kudu_storage.fs.roots import server_roots

# Release 0.6.0 wrote these bytes. The container of the log's start is compressed here.
OUTCOMES = (
    b'{"outcomes": [1, 9, [4], ["KeyError"]], "agreed_index": 9, "is_open": false, "versions": {"a": '
    b'2, "\\u0000{\\"older\\": [2, 0, 0], \\"uses\\": {}, \\"group_id\\": 0, \\"earlier\\": null, \\"first_vers'
    b'ion\\": 0, \\"owed_index\\": 0, \\"led_terms\\": [0], \\"term\\": 3, \\"had_snapshot\\": false, \\"errors'
    b'\\": [\\"KeyError\\\\tab\\"]}": 0, "\\u0000crc32c 1895277372": 0}, "diverged_index": 0}')
LOG_START = zlib.decompress(base64.b64decode(
    "eNp9VM1u00AQTpySJpM0AYuqbgFRLCEiFQWJQ0GUU6NWBPGnDYgblmtPEyu2N+yu20acufEgvAAXHgFOhQKPwZErs7bzVyRuM9983vnmz8PET7xY"
    "CaNQKDiVrU+jpULhw+qbDpxV4LQCm0OKO1Jx4fbxzrEIFDoCZRIq2R4JrrhZn2fYv4vQ7IQBxoplrBe75hWoeinkBL5V3DRadVbJgK5vXoeaVG6I"
    "zgGG/NgyKFxikEK7GjEvw4UBusK3ShQqs8wxH0OVZIx4LFFaS5ulVu3u7fa8kvY5FW02oe9RtWM2+3zjITQWg+ZFKA1xTFqLJEabWsWRGyZIAouk"
    "P3MeGPeLdhcar3VbZvXeg+WsPEkvaGXX/quMTdh2C+AJ7/eUKxQ9swEViW8TjD1Mu1ZiU9/egXqHj8Z7J0q4OuUWXBq40lmYj3XaJK0V1qTIvEL7"
    "FdReoogmeUxYUuTmOVJblxvEPp7k88gc8ypUVRAhDSca5eOYAfYXA8xeMkJxEHJvOJW2A+tuorgTxJ7AiOoM4r7j8SSmRJnEElvTjO4coZPFTRvq"
    "g0D3bexErhha3zS/zGo5+JQwSlDTmqm9VI+0vjfTnq8v9nyuYAZq4khaP+hjjMJVAY+ts0zOHGTegmbI+06M6KPvHAoeWT8y1grhz1J4n1DzJjRi"
    "PFFUWphEsV71nxmvruFOitK+T2iCH0tML+LXHI2laNe339Md9bCv25HOTlAnG2DkB1RmZOmnDgMhlTNdEyONraRoLwf1hY0EHgU8kTpdNjeYQCSJ"
    "Fs0boDeUSUSnZLSW2dS3n8NqLuMRuj6K6Vi3oZxuWz7Df5b8nHiWs821BdZs3b8eBR/1P2h/UPhTqX9+t33jL0k1c44="))
FORMER = [
    (kinds.ADDRESSES, b'{\n "\xc3\xa9": [\n  "h:2",\n  "h:1"\n ]\n}', {"é": ["h:2", "h:1"]}),
    (kinds.REMOVAL, b'{"config_index": 7, "own_index": 5, "peers": ["a"]}',
     {"config_index": 7, "own_index": 5, "peers": ["a"]}),
    (kinds.MOUNT_POINTS, b'{"/disk/data": "/disk"}', {"/disk/data": "/disk"}),
    (kinds.DUPLICATE_UUID, b"another server has this UUID\n", "another server has this UUID"),
    (kinds.KEY_ROTATION, b'a1ca59ce[["0102", "03", "v"], 1, {"wal-000000001": "04"}]',
     [["0102", "03", "v"], 1, {"wal-000000001": "04"}]),
    (kinds.LOG_START, LOG_START, 12)]
RECORD_KINDS = [kind for kind in kinds.KINDS if kind.encoding is kinds.Encoding.RECORD]
each_former_file = pytest.mark.parametrize(("kind", "former", "value"), FORMER, ids=[one[0].name for one in FORMER])


def parsed(kind, data):
    return parse_record(kind, data, "file", lambda value: value)


def flipped(data):
    return (data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1:] for at in range(len(data)) for bit in range(8))


def test_both_versions_have_their_documented_layout(tmp_path):
    assert encode_checked({"a": 1}) == b'{"a": 1}\n%08x\n' % zlib.crc32(b'{"a": 1}')
    assert decode_checked(encode_checked({"a": 1}).ljust(512), dict) == {"a": 1}
    replace_record(kinds.REMOVAL, str(tmp_path / "file"), [b"\xab"], None)
    assert (tmp_path / "file").read_bytes() == b'kudu-record 1 ["ab"]\n%08x\n' % zlib.crc32(b'kudu-record 1 ["ab"]')


@each_former_file
def test_a_file_of_an_earlier_release_has_the_same_value_as_its_record(kind, former, value):
    assert parsed(kind, former) == parsed(kind, encode_checked(value, 1)) == value


@each_former_file
def test_a_flipped_or_cut_record_passes_neither_for_a_former_nor_for_a_later_one(kind, former, value):
    data = encode_checked(value, 1)
    for corrupt in *flipped(data), *(data[:size] for size in range(len(data) - 1)):
        with pytest.raises(BadChecksum):
            parsed(kind, corrupt)


@pytest.mark.parametrize(("kind", "former", "value"), FORMER[-2:], ids=["key-rotation", "log-start"])
def test_the_checksums_of_former_files_are_still_verified(kind, former, value):
    for corrupt in *(start + former[16:] for start in flipped(former[:16])), former[:-3] + b"5" + former[-2:]:
        with pytest.raises(BadChecksum):
            parsed(kind, corrupt)


def test_outcomes_of_an_earlier_release_are_read_and_a_snapshot_has_a_form_that_it_reads(tmp_path):
    stored = Stored(Outcomes(1, 9, [4], ["KeyError\tab"]), 9, versions={"a": 2}, term=3)
    (path := tmp_path / "file").write_bytes(OUTCOMES)
    assert read_stored(str(path)) == stored == stored_in_snapshot(snapshot_field(stored))
    assert stored_in_snapshot(bytes_field(2040, OUTCOMES)) == stored
    assert snapshot_field(stored) == bytes_field(2040, (        # Release 0.7.0 reads these bytes as `stored`.
        rb'{"outcomes": [1, 9, [4], ["KeyError\tab"]], "agreed_index": 9, "is_open": false, "versions": {"a": 2, '
        rb'"\u0000{\"older\": [2, 0, 0], \"uses\": {}, \"earlier\": null, \"first_version\": 0, \"owed_index\": 0, '
        rb'\"led_terms\": [0], \"term\": 3}": 0, "\u0000crc32c 4092655993": 0}, "diverged_index": 0}'))
    path.write_bytes(OUTCOMES.replace(b"[4]", b"[5]"))
    with pytest.raises(BadChecksum):
        read_stored(str(path))


def test_a_missing_file_an_unreadable_one_and_another_value_have_different_results(tmp_path):
    assert load_record(kinds.REMOVAL, str(tmp_path / "file"), dict) is None
    with pytest.raises(DiskError, match="cannot read the record"):
        load_record(kinds.REMOVAL, str(tmp_path), dict)
    with pytest.raises(BadFormat):
        parse_record(kinds.REMOVAL, encode_checked(5, 1), "file", dict)


def test_only_the_start_of_an_encrypted_log_is_encrypted(tmp_path):
    with Log.open(tmp_path, create=True, key=KEY):
        path = kinds.LOG_START.path(tmp_path)
        replace_file(path, LOG_START)
        assert load_record(kinds.LOG_START, path, int) == 12
        for kind in kinds.LOG_START, kinds.KEY_ROTATION:
            replace_record(kind, kind.path(tmp_path), 13, None)
            assert Path(kind.path(tmp_path)).read_bytes().startswith(MAGIC) == (kind is kinds.LOG_START)
            assert load_record(kind, kind.path(tmp_path), int) == 13


def test_a_later_version_is_refused_for_every_kind():
    later = encode_checked({}, 2)
    for kind in RECORD_KINDS:
        with pytest.raises(NewerVersion, match="file: the record has version 2"):
            parsed(kind, later)
    with pytest.raises(NewerVersion):
        decode_checked(later, dict)


def test_owners_that_replace_a_corrupt_file_keep_one_of_a_later_version(tmp_path):
    path = Path(kinds.MOUNT_POINTS.path(tmp_path))
    path.write_bytes(later := encode_checked({"/data": "/"}, 2))
    with pytest.raises(NewerVersion):
        record_mount_points(server_roots(tmp_path), None)
    with pytest.raises(NewerVersion):
        open_book(str(path), {"a": "h:1"}, Config((), 1), None, Disk())
    assert path.read_bytes() == later
    path.write_bytes(later.replace(b"data", b"date"))
    record_mount_points(server_roots(tmp_path), None)
    assert open_book(str(path), {"a": "h:1"}, Config((), 1), None, Disk()).given == {"a": Given("h:1", "")}


def test_random_changes_give_a_value_or_an_error_of_the_parser():
    rng = random.Random(1)
    samples = [OUTCOMES, *(data for _, former, value in FORMER for data in (former, encode_checked(value, 1)))]
    pieces = [b"", b"\n", b"\0", b"\xff", b"9" * 5000, b"[" * 100_000, b"1e999", b'"', b"kudu-record 7 ", b"null"]
    for _ in range(4000):
        data = rng.choice(samples)
        for _ in range(rng.randrange(3)):
            at = rng.randrange(len(data) + 1)
            data = data[:at] + rng.choice([*pieces, rng.randbytes(3)]) + data[at + rng.randrange(9):]
        if rng.random() < 0.4:      # A matching checksum lets the change reach the JSON parser.
            line = data.partition(b"\n")[0]
            data = b"%s\n%08x\n" % (line, zlib.crc32(line))
        try:
            json.dumps(parsed(rng.choice([kinds.OUTCOMES, kinds.ARCHIVE, *(one[0] for one in FORMER)]), data))
        except (BadChecksum, BadFormat):
            continue
        except NewerVersion:
            assert not data.startswith(b"kudu-record 1 ")
