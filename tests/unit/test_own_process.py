"""What the command does to start quickly changes no behaviour, and reaches no program that only imports the package."""
from __future__ import annotations

import subprocess
import sys

USES = """
import copy, dataclasses, inspect, sys
__name__ = "kudu_storage.example"
sys.modules[__name__] = sys.modules["__main__"]

for slots in (False, True):
    @dataclasses.dataclass(frozen=True, slots=slots, order=True)
    class Point:
        "With a docstring, so that nothing asks for its signature."
        x: int
        more: list = dataclasses.field(default_factory=list, hash=False)

    class Origin(Point):
        def __init__(self):
            super().__init__(0)

    print(Origin(), Point(1) == Point(1), Point(1) != Point(2), Point(2) < Point(1), hash(Point(1)))
    print(inspect.signature(Point), copy.deepcopy(Point(3)), dataclasses.replace(Point(1), x=2), Origin())
    circle = Point(1)
    circle.more.append(circle)
    for wrong in (Point, lambda: setattr(circle, "x", 2), lambda: delattr(circle, "x")):
        try:
            wrong()
        except (TypeError, dataclasses.FrozenInstanceError) as error:
            print(circle, repr(error))
"""


def said_by(program: str) -> str:
    return subprocess.check_output([sys.executable, "-c", program], text=True, timeout=120)


def test_dataclasses_behave_the_same_in_a_claimed_process() -> None:
    plain = said_by(USES)
    assert plain.count("FrozenInstanceError") == 4
    assert said_by(f"from kudu_storage.common.own_process import claim; claim(){USES}") == plain


def test_a_program_that_runs_a_command_keeps_its_interpreter() -> None:
    assert said_by("""if True:
        import dataclasses, gc
        before = dict(vars(dataclasses)), gc.get_freeze_count()
        from kudu_storage.cli.main import main
        try:
            main(["pbc", "--help"])
        except SystemExit:
            print((vars(dataclasses), gc.get_freeze_count()) == before)""").endswith("\nTrue\n")
