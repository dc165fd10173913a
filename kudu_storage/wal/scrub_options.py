"""The options of a store's scrub, and what a log needs of it. The package `scrub` builds on the log. Opens nothing."""
from typing import Any, Final, NamedTuple, Protocol

from kudu_storage.common.limits import SCRUB_BYTES_PER_S
from kudu_storage.common.sizes import parse_bytes
from kudu_storage.common.times import duration_seconds
from kudu_storage.errors import InvalidArgument

_WEEK_S: Final = 7 * 86_400
_INTERVAL_S_MAX: Final = 1 << 31


class ScrubOptions(NamedTuple):
    """`interval_s` is the time from the start of one pass to the start of the next."""

    interval_s: float
    bytes_per_s: int

    @classmethod
    def of(cls, interval: object, rate: int | str | None) -> ScrubOptions:
        """Parse the options `scrub` and `scrub_rate`. Raises InvalidArgument."""
        interval_s = _WEEK_S if interval is True else duration_seconds(interval)
        if interval_s is None or not 0 < interval_s <= _INTERVAL_S_MAX:
            raise InvalidArgument(f"scrub must be the time between two passes, not {interval!r:.80}",
                                  advice='an age such as "7d", or a positive number of seconds')
        bytes_per_s = SCRUB_BYTES_PER_S if rate is None else parse_bytes(rate)
        if bytes_per_s <= 0:
            raise InvalidArgument("scrub_rate must be a positive number of bytes per second", advice='"8MiB"')
        return cls(float(interval_s), bytes_per_s)


class RunningScrub(Protocol):
    """scrub/store_scrub.py implements and documents it."""

    options: ScrubOptions

    def stats(self) -> dict[str, Any]: ...

    def close(self) -> None: ...
