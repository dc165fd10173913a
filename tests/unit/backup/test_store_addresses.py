"""Addresses of stores are parsed without showing their secrets. No store is opened."""
import random
from pathlib import Path

import pytest
from support.commands import refusal
from support.ports import reserve_address
from support.servers.s3 import s3_address

from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.object_stores.paths import StoreAddress, root_of


@pytest.mark.parametrize(("text", "prefix", "url"), [
    ("S3A://k:s%2F@bucket/a b?region=r", "s3://", "s3://k:s%2F@bucket/a%20b?region=r"),
    ("gs://bucket", "gs://", "gs://bucket"),
    ("hdfs://me@name.invalid:8020/b", "hdfs://name.invalid:8020", "hdfs://me@name.invalid:8020/b")])
def test_the_forms_of_an_address(text, prefix, url):
    found = StoreAddress.parse(text)
    assert (found.prefix, found.url) == (prefix, url)


def test_a_secret_with_any_characters_is_recognized_or_refused_and_never_shown():
    rng, accepted = random.Random(0), 0
    for _ in range(1000):
        secret = "".join(rng.choices(["/", "@", "?", "#", ":", "+", "%2F", "12", " ", "\n", "hidden"], k=3))
        try:
            found = StoreAddress.parse(f"s3://key:{secret}@bucket/path")
        except InvalidArgument as error:
            assert "hidden" not in str(error)
        else:
            accepted += 1
            assert secret in found.secrets and "hidden" not in repr(found)
    assert 0 < accepted < 1000


@pytest.mark.slow
def test_a_misplaced_or_mangled_address_is_refused_without_its_secret():
    address = s3_address(reserve_address().rpartition(":")[2], "bucket")
    for given in (Path(address), f" {address}", address.replace("s3:", "s4:")):
        with pytest.raises(InvalidArgument) as raised:
            root_of(given)
        assert "hidden" not in str(raised.value)
    for arguments in (("restore", "directory", address), ("backups", "list", "directory", address)):
        said = refusal("table", *arguments)
        assert "s3://***@bucket" in said and "hidden" not in said
