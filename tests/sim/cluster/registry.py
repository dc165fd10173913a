"""The workloads, faults and checks of the simulation. A function becomes one by a decorator."""
import importlib
import pkgutil
import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sim.cluster.run import Run

ActionFunction = Callable[["Run", random.Random], None]
CheckFunction = Callable[["Run"], None]
_PACKAGES = ("workloads", "faults", "checks")


@dataclass(frozen=True)
class Action:
    """weight: how often it is drawn, relative to the others of its kind. needs: values for the seed's Settings."""

    function: ActionFunction
    is_fault: bool
    weight: float
    needs: Mapping[str, object]


ACTIONS: dict[str, Action] = {}
CHECKS: list[tuple[int, CheckFunction]] = []


def workload(weight: float = 1) -> Callable[[ActionFunction], ActionFunction]:
    """What a user's program does. It runs in a thread of its own, and returns soon after `run.is_calm`."""
    return lambda function: _register(Action(function, False, weight, {}))


def fault(weight: float = 1, **needs: object) -> Callable[[ActionFunction], ActionFunction]:
    """What goes wrong, or what an operator does. It runs in a thread of its own, and returns when it has passed."""
    return lambda function: _register(Action(function, True, weight, needs))


def check(order: int) -> Callable[[CheckFunction], CheckFunction]:
    """What must come true once all actions have ended. Checks run one after the other, the lowest `order` first."""
    def register(function: CheckFunction) -> CheckFunction:
        CHECKS.append((order, function))
        CHECKS.sort(key=lambda entry: entry[0])
        return function
    return register


def _register(action: Action) -> ActionFunction:
    assert action.weight > 0, "each action must be in the default plans"
    assert action.function.__name__ not in ACTIONS, f"two actions are named {action.function.__name__}"
    ACTIONS[action.function.__name__] = action
    return action.function


def load() -> None:
    """Import every module that may define one."""
    for name in _PACKAGES:
        package = importlib.import_module(f"sim.cluster.{name}")
        for module in pkgutil.iter_modules(package.__path__, f"{package.__name__}."):
            importlib.import_module(module.name)
