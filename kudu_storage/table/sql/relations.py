"""Sends the method calls of DuckDB's relations through the connection that made them.

A relation runs its statements on DuckDB's own connection, so `to_table()` or `query()` would get past the wrapper. A
proxy would not do, because DuckDB and other libraries check a relation's real class. So each relation is given a
subclass, as are those derived from it. Only DuckDB's public names are used.
"""
import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final
from weakref import WeakKeyDictionary

from kudu_storage.common.process.extras import import_duckdb

# It gets the relation, the method's name, all arguments in order, and a function that makes the call.
type Interceptor = Callable[[Any, str, Sequence[Any], Callable[[], Any]], Any]

_SPECIAL_METHODS: Final = frozenset({
    "__arrow_c_stream__", "__getattr__", "__getitem__", "__len__", "__reduce_ex__", "__repr__", "__str__"})
_interceptors: WeakKeyDictionary[Any, Interceptor] = WeakKeyDictionary()


def intercepted(result: Any, interceptor: Interceptor) -> Any:
    """Return the result of a call into DuckDB. If it is a relation, its methods now go through `interceptor`."""
    kind: type = type(result)
    if kind is import_duckdb().DuckDBPyRelation or (kind.__name__ == "GroupedRelation" and result not in _interceptors):
        result.__class__ = _subclass(kind)
        _interceptors[result] = interceptor
    return result


def is_relation(value: object) -> bool:
    """Whether it is a relation of DuckDB, also one that is grouped and awaits its aggregates."""
    return isinstance(value, import_duckdb().DuckDBPyRelation) or type(value).__name__ == "GroupedRelation"


@functools.cache
def _subclass(base: type) -> type:
    members = {name: getattr(base, name) for name in dir(base) if name in _SPECIAL_METHODS or not name.startswith("_")}
    methods = {name: _through_interceptor(name, one) for name, one in members.items() if inspect.isroutine(one)}
    return type(base.__name__, (base,), {**methods, "__slots__": (), "__module__": base.__module__,
                                         "__doc__": base.__doc__})


def _through_interceptor(name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def call(relation: Any, /, *arguments: Any, **options: Any) -> Any:
        run = functools.partial(method, relation, *arguments, **options)
        if (interceptor := _interceptors.get(relation)) is None:       # a copy
            return run()
        return intercepted(interceptor(relation, name, _in_order(method, arguments, options), run), interceptor)

    return call


def _in_order(method: Callable[..., Any], arguments: Sequence[Any], options: Mapping[str, Any]) -> Sequence[Any]:
    if not options:
        return arguments
    places = {name: place for place, name in enumerate(inspect.signature(method).parameters)}
    return [*arguments, *(options[name] for name in sorted(options, key=lambda name: places.get(name, len(places))))]
