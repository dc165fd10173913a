"""Loads the options in the pickles of shared logs and tablets. Pure."""
from dataclasses import fields
from typing import Any


def set_pickled_fields(options: Any, state: list[object]) -> None:
    """The pickles that earlier releases have stored lack the last fields, which get their defaults."""
    for position, one in enumerate(fields(options)):
        object.__setattr__(options, one.name, state[position] if position < len(state) else one.default)
