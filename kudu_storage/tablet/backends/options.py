"""Validates and parses the options that `Tablet.open()` and `Tablet.create()` have in common. Opens nothing."""
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from kudu_storage.common.limits import MIB
from kudu_storage.common.sizes import parse_bytes
from kudu_storage.errors import (
    InvalidArgument,
)
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import Ttl, version_column_in
from kudu_storage.table.history import checked_history_seconds
from kudu_storage.tablet.maintenance.rowset_writer import TARGET_ROWSET_BYTES
from kudu_storage.tablet.stores.limits import RowLimits
from kudu_storage.wal.options import (
    check_log_options,
    check_scrub,
)
lazy from kudu_storage.wal.scrub_options import ScrubOptions

Options = Mapping[str, Any]     # only those that the caller has given
_LOG_OPTIONS = frozenset({"durability", "segment_size", "compression", "queue_size", "cache_size", "retention",
                          "archive", "archive_timeout"})
_TABLET_OPTIONS = frozenset({"block_cache_size", "rowset_size", "maintenance", "history_seconds", "max_cell_size",
                             "max_key_size", "ttl", "version_column", "key", "scrub", "scrub_rate"})
_MAINTENANCE = ("background", "manual")


class _NotGiven:
    def __repr__(self) -> str:
        return "DEFAULT"


# An option that was left out is not passed on, so that the part which takes it applies its own default.
DEFAULT: Final[Any] = _NotGiven()


@dataclass(frozen=True, slots=True)
class TabletSettings:
    block_cache_bytes: int = 256 * MIB
    rowset_bytes: int = TARGET_ROWSET_BYTES
    in_background: bool = True
    history_seconds: int | None = None
    limits: RowLimits = field(default_factory=RowLimits)

    @classmethod
    def of(cls, options: Options) -> TabletSettings:
        """Validate and parse the options. Raises InvalidArgument."""
        defaults = cls()
        maintenance = options.get("maintenance", "background")
        if maintenance not in _MAINTENANCE:
            raise InvalidArgument(f"unknown maintenance mode {maintenance!r}",
                                  advice=" or ".join(map(repr, _MAINTENANCE)))
        history_seconds = options.get("history_seconds")
        if history_seconds is not None:
            history_seconds = checked_history_seconds(history_seconds)
        limits = RowLimits(parse_bytes(options.get("max_cell_size", defaults.limits.cell_bytes)),
                           parse_bytes(options.get("max_key_size", defaults.limits.key_bytes)))
        limits.check()
        return cls(parse_bytes(options.get("block_cache_size", defaults.block_cache_bytes)),
                   max(1, parse_bytes(options.get("rowset_size", defaults.rowset_bytes))),
                   maintenance == "background", history_seconds, limits)


def given_options(arguments: Mapping[str, Any], unknown: Options) -> dict[str, Any]:
    """Return the options among a function's `locals()`, and the unknown ones, which check_options() rejects."""
    known = _LOG_OPTIONS | _TABLET_OPTIONS
    return {**{name: value for name, value in arguments.items() if name in known and value is not DEFAULT}, **unknown}


def check_options(options: Options, schema: Schema | None) -> None:
    """Validate the options before creating files, which would obstruct another attempt. Raises InvalidArgument."""
    known = _LOG_OPTIONS | _TABLET_OPTIONS
    unknown = sorted(options.keys() - known)
    if unknown:
        raise InvalidArgument(f"unknown option {unknown[0]!r}",
                              advice="evolve=True" if unknown[0] == "allow_added_columns" else ", ".join(sorted(known)))
    if (ttl := Ttl.of(options.get("ttl"))) is not None and isinstance(schema, Schema):
        ttl.column_in(schema)
    if options.get("version_column") is not None and isinstance(schema, Schema):
        version_column_in(schema, options["version_column"])
    scrub_options(options)
    TabletSettings.of(options)
    provider_of(options.get("key"))
    check_log_options(**log_options(options))


def scrub_options(options: Options, *, read_only: bool = False) -> ScrubOptions | None:
    return check_scrub(options.get("scrub"), options.get("scrub_rate"), read_only=read_only)


def log_options(options: Options) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name in _LOG_OPTIONS}
