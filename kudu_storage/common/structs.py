"""`@struct()`: a private dataclass with slots whose methods are compiled when they are first called. Pure.

`@dataclass` compiles up to six methods for each class during the import, and a program calls few of them. A struct
compares, hashes, prints and pickles as a dataclass does, and `replace()`, `fields()` and `asdict()` take it. Public
classes stay dataclasses, because programs inspect their signatures and derive from them.
"""
from collections.abc import Callable
from dataclasses import MISSING, FrozenInstanceError, dataclass, field, fields
from reprlib import recursive_repr
from typing import Any, NoReturn, dataclass_transform


@dataclass_transform(field_specifiers=(field,))
def struct[T](*, frozen: bool = False, eq: bool = True) -> Callable[[type[T]], type[T]]:
    """Like `dataclass(slots=True)`, without keyword-only fields, `InitVar` and `field(hash=)`."""
    def decorate(cls: type[T]) -> type[T]:
        cls.__doc__ = cls.__doc__ or cls.__name__       # dataclass() would compute a signature for it, which is slow.
        cls = dataclass(init=False, repr=False, eq=False, slots=True)(cls)
        methods: dict[str, object] = {"__init__": _deferred(cls, "__init__", _init_source), "__repr__": _repr}
        if eq:
            methods["__eq__"] = _deferred(cls, "__eq__", _eq_source)
            methods["__hash__"] = _deferred(cls, "__hash__", _hash_source) if frozen else None
        if frozen:
            methods.update(__setattr__=_refuse, __delattr__=_refuse, __getstate__=_state, __setstate__=_restore)
        for name, method in methods.items():
            if vars(cls).get(name) is None:
                setattr(cls, name, method)
        return cls

    return decorate


def _deferred(cls: Any, name: str, source_of: Callable[[Any], str]) -> Callable[..., Any]:
    """Return a method that replaces itself. Threads that race compile the same code, so it needs no lock."""
    def first_call(*arguments: Any, **named: Any) -> Any:
        scope: dict[str, Any] = {"_fields": fields(cls), "_set": object.__setattr__, "_MISSING": MISSING}
        # exec() of a string makes Python forget an unhandled Ctrl-C, and exit with 1 instead of by SIGINT.
        exec(compile(source_of(cls), "<string>", "exec"), scope)
        method = scope[name]
        method.__qualname__ = f"{cls.__qualname__}.{name}"
        setattr(cls, name, method)
        return method(*arguments, **named)

    return first_call


def _init_source(cls: Any) -> str:
    parameters, lines = ["self"], []
    for position, one in enumerate(fields(cls)):
        default, made = f"_fields[{position}].default", f"_fields[{position}].default_factory()"
        is_required = one.default is MISSING and one.default_factory is MISSING
        if one.init:
            parameters.append(one.name if is_required else f"{one.name}={default}")
            value = one.name if one.default_factory is MISSING else f"{made} if {one.name} is _MISSING else {one.name}"
        elif is_required:
            continue        # __post_init__() sets it.
        else:
            value = default if one.default_factory is MISSING else made
        is_frozen = cls.__setattr__ is _refuse
        lines.append(f"_set(self, {one.name!r}, {value})" if is_frozen else f"self.{one.name} = {value}")
    lines.append("self.__post_init__()" if hasattr(cls, "__post_init__") else "pass")
    return f"def __init__({', '.join(parameters)}): {'; '.join(lines)}"


def _eq_source(cls: Any) -> str:
    return (f"def __eq__(self, other): return {_compared(cls, 'self')} == {_compared(cls, 'other')} "
            "if other.__class__ is self.__class__ else NotImplemented")


def _hash_source(cls: Any) -> str:
    return f"def __hash__(self): return hash({_compared(cls, 'self')})"


def _compared(cls: Any, owner: str) -> str:
    return "(" + "".join(f"{owner}.{one.name}," for one in fields(cls) if one.compare) + ")"


@recursive_repr()
def _repr(self: Any) -> str:
    shown = ", ".join(f"{one.name}={getattr(self, one.name)!r}" for one in fields(self) if one.repr)
    return f"{type(self).__qualname__}({shown})"


def _refuse(self: object, name: str, *_: object) -> NoReturn:
    raise FrozenInstanceError(f"cannot assign to field {name!r}")


def _state(self: Any) -> list[object]:
    return [getattr(self, one.name) for one in fields(self)]


def _restore(self: Any, state: list[object]) -> None:
    """A stored pickle lacks the fields that were added since. They get their defaults."""
    for position, one in enumerate(fields(self)):
        if position < len(state):
            object.__setattr__(self, one.name, state[position])
        elif one.default is not MISSING:
            object.__setattr__(self, one.name, one.default)
