"""The standard library as it was before gevent patched it, for code that needs the system's threads."""
import sys
from types import ModuleType
from typing import Any


def original(module: ModuleType, name: str) -> Any:
    """Return a function of the standard library as it was before gevent replaced it."""
    monkey = sys.modules.get("gevent.monkey")
    return getattr(module, name) if monkey is None else monkey.get_original(module.__name__, name)
