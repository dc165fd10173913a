"""A rebuild keeps to the memory budget, and what it has spilled gives the same rows and history."""
import itertools
import random
import shutil
from pathlib import Path

import pytest
from support.effort import tries
from support.models.recovery_model import Life, rows_in

from kudu_storage import Tablet, archive, rebuild, schema_of
from kudu_storage.common.limits import MIB
from kudu_storage.tablet.bootstrap import spill
from kudu_storage.tablet.scheduler import process_scheduler
from kudu_storage.wal.retention import RetentionPolicy

KEEP = RetentionPolicy(segments_min=1000, segments_max=1000)


@pytest.fixture
def always_spilling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Flush after each chunk, and merge each two files or rowsets."""
    monkeypatch.setattr(spill, "_MEMORY_BYTES_MAX", 1)
    monkeypatch.setattr(spill, "_MERGE_BYTES_PER_ROW", 0)
    monkeypatch.setattr(spill, "_TIER_WIDTH", 2)


@pytest.mark.usefixtures("always_spilling")
@pytest.mark.parametrize("seed", range(tries(4)))
def test_spilled_rows_are_those_of_each_time(tmp_path: Path, seed: int) -> None:
    life = Life.begin(tmp_path, seed)
    with life.open(retention=KEEP) as tablet:
        life.run(tablet, 20)
        life.back_up(tablet)
        backup, older = life.backups[-1], shutil.copytree(life.backups[-1], tmp_path / "older")
        life.run(tablet, 50)
    shutil.copytree(life.live / "wals", older / "wals", dirs_exist_ok=True)
    moment, archived = life.random.choice(life.moments[20:]), {"archive": life.archive}
    for number, (source, options, rows) in enumerate([
            (life.live, {}, life.rows), (older, {}, life.rows), (backup, archived, life.rows),
            (backup, {**archived, "at": moment.at, "allow_short_log": True}, moment.rows)]):
        rebuild(source, out := tmp_path / f"out-{number}", key=life.key, **options)
        assert rows_in(out, life.key) == rows
    assert not list(tmp_path.glob(".*"))


def rounds_at(tablet: Tablet, at: int) -> list[tuple]:
    return sorted(tablet.scanner().set_projected_column_names(["id", "round"]).set_snapshot(at).read_all_tuples())


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["inserts", "updates"])
def test_a_restore_keeps_to_its_budget(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, workload: str) -> None:
    luck, budget_bytes, snapshots = random.Random(1), 8 * MIB, {}
    with Tablet.open(tmp_path / "shop", create=schema_of({"id": "int64 key", "round": "int32", "cart": "string"}),
                     archive=tmp_path / "safe", durability="os") as shop:
        archive.backup(shop.path, tmp_path / "safe")
        for number in range(40):        # 32 MB
            keys = [luck.getrandbits(60) for _ in range(100)] if workload == "inserts" else range(100)
            shop.upsert_many([(key, number, f"{number:4d}{key:20d}" + "x" * 8000) for key in keys])
            if number % 13 == 0:
                at = shop.now()
                snapshots[at] = rounds_at(shop, at)
    keep_budget, held_bytes, heights = spill.Spill.keep_budget, [], []

    def measured(self: spill.Spill, *arguments) -> None:
        held_bytes.append(self.rows.memory_bytes + sum(rowset.memory.memory_bytes for rowset in self.rowsets))
        heights.append(len(self.rowsets) + sum(len(rowset.redo_files) for rowset in self.rowsets))
        keep_budget(self, *arguments)

    monkeypatch.setattr(spill.Spill, "keep_budget", measured)
    monkeypatch.setattr(process_scheduler(), "memory_budget_bytes", budget_bytes)
    archive.restore(tmp_path / "safe", "shop", tmp_path / "out")
    monkeypatch.undo()
    assert 0 < max(held_bytes) <= budget_bytes
    assert any(after < before for before, after in itertools.pairwise(heights)) and max(heights) < 12
    with Tablet.open(tmp_path / "out", maintenance="manual") as restored:
        for at, rows in snapshots.items():
            assert rounds_at(restored, at) == rows
