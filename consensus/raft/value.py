"""The decorator that makes the core's inputs, effects and messages immutable dataclasses. Pure.

Only the type checker enforces immutability. With `frozen=True` each field costs a call of object.__setattr__, so a
message of twelve fields takes 1.9 us instead of 0.3. A replicated batch creates thirty such values.
"""
from dataclasses import dataclass, field
from typing import dataclass_transform


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def value[T](cls: type[T]) -> type[T]:
    """Decorates a class of annotated fields. Equal values have equal hashes."""
    return dataclass(slots=True, unsafe_hash=True)(cls)
