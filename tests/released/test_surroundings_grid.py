"""What the previous release did on S3, over TLS, under gevent and on a full disk, this build does too."""
from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from pyarrow.fs import FileSystem
from released.earlier_build import SHARING_COMMIT, earlier_packages
from support.rpc.dated_certificates import dated, rpc_flags
from support.servers.s3 import minio, s3_address

import kudu_storage

pytestmark = pytest.mark.real_time

GRID = Path(__file__).resolve().with_name("surroundings_grid.py")
ON_A_SMALL_VOLUME = ("unshare", "--mount", "sh", "-c",
                     'mount -t tmpfs -o size=24m tmpfs . && cd "$PWD" && exec "$@"', "sh")
FAR, PAST = 4_000_000_000, 1_000_000_000


def outcomes_of(packages, directory, arguments, prefix):
    directory.mkdir()
    printed = json.loads(subprocess.run(
        [*prefix, sys.executable, GRID, *arguments], cwd=directory, env={**os.environ, "PYTHONPATH": str(packages)},
        stdout=subprocess.PIPE, check=True).stdout)
    assert Path(printed["package"]).resolve().is_relative_to(packages.resolve())
    return printed["outcomes"]


def is_kept(before, now):
    """A result stays as it is, and an error is still caught by the `except` that has caught it."""
    return before == now if isinstance(before, str) else isinstance(now, list) and before[0] in now


def compare(directory, *arguments, prefix=()):
    """`{}` in an argument stands for the name of the build."""
    builds = {"before": earlier_packages(SHARING_COMMIT), "now": Path(kudu_storage.__file__).parents[1]}
    before, now = (outcomes_of(packages, directory / name, [one.format(name) for one in arguments], prefix)
                   for name, packages in builds.items())
    assert before.keys() == now.keys()
    assert sum(isinstance(outcome, str) for outcome in before.values()) > len(before) / 2
    assert not {name: outcome for name, outcome in before.items()       # These are faults of the grid itself.
                if isinstance(outcome, list) and outcome[0] in ("AttributeError", "NameError", "TypeError")}
    assert not {name: (outcome, now[name]) for name, outcome in before.items() if not is_kept(outcome, now[name])}


def test_on_s3(tmp_path):
    with minio(tmp_path) as port:
        FileSystem.from_uri(s3_address(port, "bucket") + "&allow_bucket_creation=true")[0].create_dir("bucket")
        compare(tmp_path, "s3", s3_address(port, "bucket/{}"))


def test_over_tls(tmp_path):
    ca = dated("ca", FAR)
    certificates = {name: dated(name, FAR, ca) for name in ("db-a", "db-b", "db-c", "app")}
    certificates |= {"stranger": dated("app", FAR, dated("another ca", FAR)), "expired": dated("app", PAST, ca)}
    for name, certificate in certificates.items():
        (tmp_path / name).mkdir()
        rpc_flags(tmp_path / name, certificate, ca)
    compare(tmp_path, "tls", str(tmp_path))


def test_under_gevent(tmp_path):
    pytest.importorskip("gevent")
    compare(tmp_path, "gevent")


@pytest.mark.as_root
def test_on_a_full_disk(tmp_path):
    compare(tmp_path, "full_disk", prefix=ON_A_SMALL_VOLUME)
