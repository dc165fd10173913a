"""Keeps undocumented names of public classes out of dir(), and so out of completion in shells and notebooks.

Such a name is shared with other modules of this project, or was released and must keep working. Only `__dir__` is
replaced, so reading an attribute costs what it did. tests/tidy/test_public_classes.py checks that each name is either
documented or unlisted.
"""
from abc import ABCMeta
from collections.abc import Callable, Iterable


def unlisted[Class: type](*names: str) -> Callable[[Class], Class]:
    """Return a class decorator that leaves these names out of dir() of its instances and those of its subclasses.

    An extension type cannot be decorated. It defines `_unlisted`, and a `__dir__` that calls listed_names().
    """
    def decorate(cls: Class) -> Class:
        for attribute, value in (("_unlisted", names), ("__dir__", listed_names)):
            setattr(cls, attribute, value)
        return cls

    return decorate


def unlisted_names(cls: type) -> set[str]:
    """Return the unlisted names of a class and of its bases."""
    return {name for base in cls.__mro__ for name in vars(base).get("_unlisted", ())}


def listed_names(instance: object) -> list[str]:
    """Return what dir() lists for an instance."""
    return list(set(object.__dir__(instance)) - unlisted_names(type(instance)))


class UnlistedInClass(ABCMeta):
    """The metaclass for a class whose unlisted names are its own members, which dir() and help() of the class show.

    It derives from ABCMeta so that a subclass can still have an abstract base class.
    """

    def __dir__(cls) -> Iterable[str]:
        return set(super().__dir__()) - unlisted_names(cls)
