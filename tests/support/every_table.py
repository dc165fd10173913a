"""The seven kinds of table behind one blocking face, so that one test can check them all."""
import asyncio
import contextlib
import contextvars
import inspect
import itertools
import threading

from kudu_storage import AsyncTablet, Tablet
from kudu_storage.client import Client, Partitioning, aio

EMBEDDED = ["tablet", "async tablet", "guest"]
ON_NODES = ["node", "async node"]
OF_CLIENTS = ["client", "async client"]
KINDS = [*EMBEDDED, *ON_NODES, *OF_CLIENTS]
_numbers = itertools.count()


class Blocking:
    """Makes each call of an object for asyncio in the one task of a `Loop`, and waits for it."""

    def __init__(self, target, loop):
        self.target, self._loop = target, loop

    def __getattr__(self, name):
        found = getattr(self.target, name)
        return (lambda *given, **named: self._call(found, *given, **named)) if callable(found) else found

    def _call(self, method, *given, **named):
        result = self._loop.run(lambda: method(*given, **named))
        is_asynchronous = any(inspect.iscoroutinefunction(getattr(result, name, None))
                              for name in ("__aenter__", "alter", "count"))
        return Blocking(result, self._loop) if is_asynchronous else result

    def __getitem__(self, column):
        return self.target[column]

    def __enter__(self):
        return self._call(self.target.__aenter__)

    def __exit__(self, *exception):
        return self._call(self.target.__aexit__, *exception)

    def __iter__(self):
        return iter(lambda: self._loop.run(lambda: anext(self.target, None)), None)


class Loop:
    """An event loop on a thread. All calls share one context, as the statements of a task do."""

    def __init__(self):
        self._loop, self._context = asyncio.new_event_loop(), contextvars.Context()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()

    def run(self, call):
        async def work():
            return await result if inspect.isawaitable(result := call()) and not hasattr(result, "__aenter__") \
                else result

        async def in_context():
            return await self._loop.create_task(work(), context=self._context)

        return asyncio.run_coroutine_threadsafe(in_context(), self._loop).result()

    def close(self):
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


class Tables(contextlib.ExitStack):
    """Opens tables of one kind. `other` is the last one as another process has it, and is always blocking."""

    def __init__(self, kind, node, directory):
        super().__init__()
        self.kind, self._node, self._directory = kind, node, directory
        if kind.startswith("async"):
            self._loop = self.enter_context(contextlib.closing(Loop()))

    def open(self, schema, *, tablets=1, **options):
        name, kind, node = f"t{next(_numbers)}", self.kind, self._node
        self.name = name
        if kind in EMBEDDED:
            arguments = {"create": schema, "table_name": name, "shared": kind == "guest", **options}
            table = self.other = self.enter_context(Tablet.open(self._directory / name, **arguments))
            if kind == "guest":
                return self.enter_context(Tablet.open(self._directory / name, **arguments))
            return table if kind == "tablet" else Blocking(AsyncTablet(table), self._loop)
        split = Partitioning().add_hash_partitions(schema.names[0], tablets) if tablets > 1 else None
        self.other = node.table(name, create=schema, partitioning=split, **options)
        if kind == "node":
            return node.table(name)
        if kind == "client":
            return self.enter_context(Client(node.masters, strict_values=True)).table(name)
        client = self._loop.run(node.async_client if kind == "async node" else aio.connect(node.masters).start)
        self.callback(self._loop.run, client.close)
        return Blocking(self._loop.run(lambda: client.table(name)), self._loop)
