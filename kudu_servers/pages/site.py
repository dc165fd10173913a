"""The definition of a page, and how it reads the server's state without delaying the server.

- A page is a function that runs in a worker thread, so it may wait for files and locks.
- State that the server's loop owns is copied in that loop, one time slice at a time, with ask() and ask_each().
- Long work in the thread goes through paced(). The loop releases the GIL at each system call, and would wait 5 ms to
  get it back from a thread that never pauses.
- A page returns values, not markup: named sections, each a dict or a list of dicts. HTML and JSON show the same.
- Garbage collection is deferred while a page is built. A page's objects would otherwise reach the oldest generation,
  and every dozen pages would trigger a full collection, which stops the loop while it visits all tablets.
"""
import asyncio
import gc
import threading
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from concurrent.futures import CancelledError
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from kudu_servers.base.flags import REDACTED
from kudu_servers.base.server import ServerBase
from kudu_storage.errors import InvalidArgument, Timeout

type Row = dict[str, Any]
type Query = Mapping[str, str]
type Sections = dict[str, Row | list[Row]]
LOOP_TIMEOUT_S: Final = 10.0      # how long a page waits for the loop
_SLICE_S: Final = 0.0005
_DEFERRED_THRESHOLD: Final = 100_000


@dataclass(frozen=True, slots=True)
class Page:
    """A page. `make` may raise NotFound or InvalidArgument, and `notes` annotates its sections. `is_listed` puts it
    into the menu, and `is_of_tablet` makes it a tab of a tablet. `raw` returns the plain text for `?raw`, if the page
    has one."""

    path: str
    title: str
    make: Callable[[Query], Sections]
    notes: Mapping[str, str] = field(default_factory=dict)
    is_listed: bool = True
    is_of_tablet: bool = False
    template: str = "page.html"
    raw: Callable[[], str] | None = None


class Site:
    """One server, for its pages. kind: "Master" or "Tablet server"."""

    def __init__(self, kind: str, base: ServerBase) -> None:
        self.kind, self.base = kind, base

    def ask[Result](self, question: Callable[[], Result]) -> Result:
        """Call `question` in the server's loop, and return its result. Raises Timeout if the server hangs or has
        stopped."""
        async def on_loop() -> Result:
            return question()

        return self.wait_for(on_loop)

    def wait_for[Result](self, question: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Like ask(), for a coroutine function."""
        if self.base.is_closed or self.base.loop.is_closed():
            raise Timeout("the server has stopped")
        future = asyncio.run_coroutine_threadsafe(question(), self.base.loop)
        try:
            return future.result(LOOP_TIMEOUT_S)
        except CancelledError:
            raise Timeout("the server has stopped") from None
        except TimeoutError:
            raise Timeout(f"the server's event loop has not responded for {LOOP_TIMEOUT_S:g} s",
                          advice="the /stacks page, which shows what the event loop is running") from None

    def ask_each[Item, Result](self, items: Callable[[], Iterable[Item]],
                               question: Callable[[Item], Result]) -> list[Result]:
        """Call `question` for each item, in the loop and in time slices. An item may be gone by the time it is visited.
        """
        left, results = iter(self.ask(lambda: list(items()))), []
        while some := self.ask(partial(_for_a_slice, left, question)):
            results += some
        return results

    def row_data(self, text: Callable[[], str]) -> str:
        """Return the text of a cell or key, unless --redact hides row data."""
        return REDACTED if self.hides_rows else text()

    @property
    def hides_rows(self) -> bool:
        return bool(self.base.flags["redact"] == "all")


def _for_a_slice[Item, Result](items: Iterator[Item], question: Callable[[Item], Result]) -> list[Result]:
    results, until = [], time.monotonic() + _SLICE_S
    for item in items:
        results.append(question(item))
        if time.monotonic() >= until:
            break
    return results


def paced[Item](items: Iterable[Item]) -> Iterator[Item]:
    """Yield the items, pausing after each time slice to release the GIL. The caller's time counts too."""
    until = time.monotonic() + _SLICE_S
    for item in items:
        yield item
        if time.monotonic() >= until:
            time.sleep(_SLICE_S)
            until = time.monotonic() + _SLICE_S


class _DeferredCollection:
    """Raises the garbage collector's threshold while any page is being built."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._count = self._before = 0

    def __enter__(self) -> None:
        with self._lock:
            self._count += 1
            if self._count == 1:
                self._before = gc.get_threshold()[0]
                if 0 < self._before < _DEFERRED_THRESHOLD:
                    gc.set_threshold(_DEFERRED_THRESHOLD)

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._count -= 1
            if not self._count and gc.get_threshold()[0] == _DEFERRED_THRESHOLD:
                gc.set_threshold(self._before)


deferred_collection: Final = _DeferredCollection()


def id_in(query: Query) -> str:
    """Return the query parameter `id`, or raise InvalidArgument."""
    if not query.get("id"):
        raise InvalidArgument("this page requires the query parameter ?id=")
    return query["id"]
