"""Which backups `table backups expire` keeps."""
import random

import pytest

from kudu_storage.client.backup.expiry import Retention

LINKS = {10: 0, 20: 10, 30: 0, 40: 30, 50: 0, 60: 50}


@pytest.mark.parametrize(("retention", "first"), [
    (Retention(1), 50), (Retention(2), 30), (Retention(4), 10), (Retention(1, 99), 50), (Retention(1, 50), 50),
    (Retention(1, 49), 30), (Retention(1, 5), 10), (Retention(2, 99), 30), (Retention(2, 29), 10)])
def test_either_rule_keeps_a_chain(retention, first):
    assert retention.kept(LINKS) == {to_ms for to_ms in LINKS if to_ms >= first}


def test_a_kept_backup_keeps_its_predecessor_also_where_chains_fork():
    rng = random.Random(0)
    for _ in range(500):
        links = {to_ms: rng.choice([0, None, to_ms - 1, rng.randrange(to_ms)]) for to_ms in range(1, 12)}
        since_ms = rng.randrange(1, 12)
        kept = Retention(rng.randint(1, 3), since_ms).kept(links)
        assert set(range(since_ms, 12)) <= kept and all(links[one] in {0, None, *kept} for one in kept)
