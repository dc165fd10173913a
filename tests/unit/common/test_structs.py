"""A struct behaves as the dataclass with the same body."""
from __future__ import annotations

import copy
import signal
import subprocess
import sys
from dataclasses import asdict, dataclass, field, replace

import pytest

from kudu_storage.common.structs import struct


def outcomes_with(decorator):
    @decorator
    class Value:
        first: int
        second: str = "two"
        items: list = field(default_factory=list, compare=False)
        hidden: int = field(default=4, init=False, repr=False)
        made: tuple = field(default_factory=tuple, init=False)
        double: int = field(init=False)

        def __post_init__(self):
            object.__setattr__(self, "double", 2 * self.first)

    one = Value(first=1)
    for trial in (Value, lambda: Value(1, hidden=2), lambda: Value(2, "b", [3]), lambda: one.items is Value(1).items,
                  lambda: (one == Value(1, items=[1]), one == Value(2), one == 1), lambda: asdict(one),
                  lambda: hash(one) == hash((1, "two", 4, (), 2)), lambda: replace(one, first=5), one.__getstate__,
                  lambda: copy.deepcopy(one), lambda: vars(one), lambda: one.items.append(one) or one,
                  lambda: setattr(one, "first", 3), lambda: delattr(one, "first"), lambda: Value.__match_args__):
        try:
            yield repr(trial())
        except (TypeError, AttributeError) as error:
            yield type(error)


@pytest.mark.parametrize("frozen", [False, True])
@pytest.mark.parametrize("eq", [False, True])
def test_a_struct_behaves_as_a_dataclass(frozen, eq):
    expected = list(outcomes_with(dataclass(slots=True, frozen=frozen, eq=eq)))
    assert list(outcomes_with(struct(frozen=frozen, eq=eq))) == expected


def test_a_first_call_at_exit_keeps_the_status_of_an_interrupted_program():
    program = """if True:
        import atexit
        from kudu_storage.common.structs import struct

        @struct()
        class Value:
            first: int

        atexit.register(Value, 1)
        raise KeyboardInterrupt
    """
    assert subprocess.run([sys.executable, "-c", program], capture_output=True).returncode == -signal.SIGINT
