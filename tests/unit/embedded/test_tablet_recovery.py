"""Opening a tablet whose log has operations without a COMMIT, and others behind them with theirs, over flushed rows."""
import random
from pathlib import Path

import pytest
from support.models.tablet_model import Model, check_rows, model_schema, random_operation, write_batch

from kudu_storage import Tablet
from kudu_storage.replay import replay


def lose_commits(tablet: Tablet, rng: random.Random, share: float) -> list[bytes]:
    """As when their writes fail; those that are lost."""
    commit, lost = tablet._backend.sink.commit, []

    def sometimes(message: bytes) -> None:
        if rng.random() < share:
            lost.append(message)
        else:
            commit(message)

    tablet._backend.sink.commit = sometimes     # type: ignore[method-assign]
    return lost


@pytest.mark.parametrize("share", [0.2, 0.6, 1.0])
@pytest.mark.parametrize("seed", range(4))
def test_acknowledged_writes_survive_the_loss_of_any_commits(seed: int, share: float, tmp_path: Path) -> None:
    rng, model, lost = random.Random(seed), Model(), 0
    tablet = Tablet.create(tmp_path / "t", model_schema(), durability="os", maintenance="manual")
    for _ in range(6):
        for _ in range(rng.randrange(3)):       # rows on disk, dead ones too, with changes in memory and in files
            write_batch(tablet, model, [random_operation(rng) for _ in range(20)])
            tablet.flush()
        write_batch(tablet, model, [random_operation(rng) for _ in range(10)])
        missing = lose_commits(tablet, rng, share)
        for _ in range(8):
            write_batch(tablet, model, [random_operation(rng) for _ in range(rng.choice([1, 6]))])
        tablet.close()
        lost += len(missing)
        asked = replay(tmp_path / "t", data_dirs=[tmp_path / "t"])      # it is its own only voter
        assert asked.report.problems == [] and asked.report.rows == len(model.rows)
        tablet = Tablet.open(tmp_path / "t", durability="os", maintenance="manual")
        assert tablet.checksum() == asked.report.checksum
        check_rows(tablet, model)
    tablet.close()
    assert lost
