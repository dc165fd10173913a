"""A power loss leaves a stale manifest, beside which a member must still tell corruption from a torn tail."""
import asyncio
import dataclasses
import random
import shutil
from pathlib import Path

import pytest
from support.replicas.replica_group import TIMING, Group
from support.waiting import in_loop, until
from support.wal.stored_faults import overwrite, tear_group_commit

from kudu_storage.errors import Timeout
from kudu_storage.wal.manifest import MANIFEST_NAME

pytestmark = pytest.mark.simulated
VALUES = [random.Random(number).randbytes(1500).hex() for number in range(6)]


async def after_a_power_loss(tmp_path, lagging="", **options):
    """Return a stopped group whose manifests cover only the first value, and the members' segments."""
    live, lost = tmp_path / "live", tmp_path / "lost"
    options |= {"segment_size": "64KiB"}
    async with Group(live, **options) as group:
        await (await group.leader()).propose(VALUES[0].encode())
        await group.level()
        manifests = {path.relative_to(live): path.read_bytes() for path in live.rglob(MANIFEST_NAME)}
        for name in lagging:
            await group.stop(name)
        for value in VALUES[1:]:
            await (await group.leader()).propose(value.encode())
            await group.level()
        shutil.copytree(live, lost, ignore=shutil.ignore_patterns("index.*"))
    for path, data in manifests.items():
        (lost / path).write_bytes(data)
    return Group(lost, **options), {name: max(lost.glob(f"{name}/wals/*/wal-*")) for name in "abc"}


@pytest.mark.parametrize("key", [None, bytes(32)], ids=["plain", "encrypted"])
@pytest.mark.parametrize("fault", ["hole", "header", "tablet id"])
@in_loop
async def test_a_corrupt_member_elects_no_lagging_one(tmp_path, fault, key):
    group, segments = await after_a_power_loss(tmp_path, "c", key=key)
    if fault == "tablet id":
        at = 84 if key else 20
        overwrite(segments["b"], at, bytes([segments["b"].read_bytes()[at] ^ 1]))
    else:
        overwrite(segments["b"], 8192 if fault == "hole" else 0)
    b, c = await group.start("b"), await group.start("c")
    with pytest.raises(Timeout):
        await c.wait_for_leader(10 * TIMING.election_timeout_us / 1e6)
    assert len(b.status().set_aside) == 1
    if not (key and fault == "header"):     # With the file's key, the log's end is lost, and so is the member's vote.
        await group.stop("c")
    await group.start("a")
    await until(lambda: group.values("b") == VALUES)
    await group.__aexit__()


@pytest.mark.parametrize(("before", "after"), [("os", "os"), ("os", "fsync"), ("fsync", "fsync")])
@in_loop
async def test_a_group_restarts_with_torn_tails_and_keeps_their_entries(tmp_path, before, after):
    group, segments = await after_a_power_loss(tmp_path, durability=before)
    for path in segments.values():
        (tear_group_commit if before == "fsync" else overwrite)(path, 8192)
    torn = segments["a"].read_bytes()
    a, *_ = await asyncio.gather(*(group.start(name, durability=after) for name in "abc"))
    await (await group.leader()).propose(b"new")
    await group.level()
    assert group.values("a") == [*VALUES[:2], "new"]
    (copy,) = a.status().set_aside
    assert [path.read_bytes() for path in Path(copy).glob("wals/*/wal-*")] == [torn]
    await group.__aexit__()


@pytest.mark.parametrize(("durability", "wire"), [("os", False), ("fsync", False), ("os", True)])
@in_loop
async def test_a_hole_in_an_unsynced_log_elects_no_lagging_member(tmp_path, durability, wire):
    group, segments = await after_a_power_loss(tmp_path, "c", durability="os", wire=wire)
    overwrite(segments["b"], 8192)
    await group.start("b", durability=durability)
    await group.stop("b")
    b, c = await group.start("b", durability=durability), await group.start("c")
    with pytest.raises(Timeout):
        await c.wait_for_leader(10 * TIMING.election_timeout_us / 1e6)
    assert b.status().lacks_acknowledged
    await group.start("a")
    await until(lambda: group.values("b") == group.values("c") == VALUES)
    await group.__aexit__()


@pytest.mark.parametrize("durability", ["os", "fsync"])
@in_loop
async def test_a_majority_with_unsynced_losses_goes_on_with_its_longest_log_in_the_end(tmp_path, durability):
    timing = dataclasses.replace(TIMING, follower_failed_us=8_000_000)
    group, segments = await after_a_power_loss(tmp_path, durability="os", timing=timing)
    overwrite(segments["a"], 4096)
    overwrite(segments["b"], 8192)
    for name in "ab":
        await group.start(name, durability=durability)
        await group.stop(name)
        await group.start(name, durability=durability)
    with pytest.raises(Timeout):
        await group.replicas["a"].wait_for_leader(7)
    await (await group.leader()).propose(b"new")
    await group.level()
    assert group.values("a") == [*VALUES[:2], "new"]
    await group.__aexit__()
