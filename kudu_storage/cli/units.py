"""The types of options that take a duration or a size. A plain number has the option's own unit, as in Kudu's tools."""
import math
from typing import Any

import click

from kudu_storage.common.sizes import parse_bytes
from kudu_storage.common.times import AGE_MAX_S, DURATION_EXAMPLES, duration_seconds
from kudu_storage.errors import InvalidArgument


class Seconds(click.IntRange):
    """Whole seconds, or a duration such as `15min`."""

    _PER_SECOND = 1

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and (seconds := duration_seconds(value)) is not None:
            given, value = value, round(seconds * self._PER_SECOND)
            if not math.isclose(value, seconds * self._PER_SECOND):
                self.fail(f"{given!r} is not a whole number of {type(self).__name__.lower()}", param, ctx)
        return super().convert(value, param, ctx)


class Milliseconds(Seconds):
    """Whole milliseconds, or a duration such as `15min`."""

    _PER_SECOND = 1000


class FractionalSeconds(click.FloatRange):
    """Seconds, or a duration such as `500ms`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert(value if (seconds := duration_seconds(value)) is None else seconds, param, ctx)


class Age(click.ParamType):  # type: ignore[type-arg]
    """A duration that needs its unit, as seconds."""

    name = "age"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        seconds = duration_seconds(str(value))
        if seconds is None or seconds > AGE_MAX_S:
            self.fail(f"{value!r:.80} is not an age of up to 1000 years, such as {DURATION_EXAMPLES}", param, ctx)
        return seconds


class Bytes(click.IntRange):
    """Bytes, or a size such as `8MiB`."""

    def __init__(self, least: int | None = None, most: int | None = None) -> None:
        super().__init__(least, most)
        if least is None and most is None:
            self.name = "integer"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and value[-1:].isalpha():
            try:
                value = parse_bytes(value)
            except InvalidArgument:
                self.fail(f"{value!r:.80} is not a number of bytes, or a size such as 8MiB", param, ctx)
        return super().convert(value, param, ctx)
