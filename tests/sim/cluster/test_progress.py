"""A search goes on where it stopped, and repeats what a fix puts in doubt."""
from sim.cluster.progress import Progress

SEEDS = range(300)


def search(path, commit, failing=(), count=None):
    progress = Progress(path, commit)
    for seed in (seeds := progress.remaining(SEEDS)[:count]):
        progress.add(seed, "lost rows" if seed in failing else None, {"kills": 1})
    return seeds, progress.has_passed(SEEDS)


def test_an_interrupted_search_goes_on(tmp_path):
    path = tmp_path / "progress"
    assert search(path, "a", count=11) == (list(range(11)), False)
    path.write_text(path.read_text()[:-5])
    assert search(path, "a") == (list(range(10, 300)), True)
    assert Progress(path, "a").counts(SEEDS) == {"kills": 300}


def test_a_fix_repeats_the_failed_seed_and_those_that_follow(tmp_path):
    path = tmp_path / "progress"
    search(path, "a", failing={50})
    assert search(path, "a") == ([], False)
    assert search(path, "b", count=1) == ([50], False)
    assert search(path, "c") == (list(range(51, 251)), True)
    assert list(Progress(path, "c").lines(SEEDS)) == [
        "99 seeds have passed at a", "1 seeds have passed at b", "200 seeds have passed at c",
        "0 of 300 seeds have yet to run"]
