"""The generator of mutants. Searching for them takes hours: `python -m sim.cluster mutants`."""
import pytest

from sim.cluster.mutants import AREAS, draw_mutants, mutant, mutants_of, paths_of
from sim.mutate import mutated_sources

SOURCE = '''LIMIT = 2 + 1


def write(self, size):
    """Ünïcode."""
    _log.info("%d", size + 1)
    self.sync()
    if "é" and size < LIMIT:
        raise ValueError(size - 1)
    self.sync()
    self.end = size + 1
'''


def test_each_operator_changes_one_place_and_leaves_messages_alone():
    changed = [set(SOURCE.replace(one.old, one.new).splitlines()) - set(SOURCE.splitlines())
               for one in mutants_of("a/b.py", SOURCE).values() if SOURCE.count(one.old) == 1]
    assert changed == [{"    pass"}, {"    if (not ('é' and size < LIMIT)):"}, {'    if "é" and (size <= LIMIT):'},
                       {"    pass"}, {"    pass"}, {"    self.end = (size - 1)"}]


@pytest.mark.slow
def test_a_draw_covers_all_areas_repeats_and_compiles():
    names = draw_mutants(1, 3 * len(AREAS))
    assert names == draw_mutants(1, len(names)) != draw_mutants(2, len(names))
    for area in AREAS:
        assert sum(name.partition(":")[0] in set(paths_of(area)) for name in names) == 3
    for name in names:
        for path, text in mutated_sources([mutant(name)]).items():
            compile(text, path, "exec")
