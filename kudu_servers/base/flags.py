"""A server's flags, in the spellings of gflags: `--name=value`, `-name value`, `--name`, `--noname`, `--flagfile=FILE`.

- The last value of a flag wins. A flag file is expanded at the position where it is named.
- An unknown flag is a warning, so that Apache Kudu's command lines keep working. A value that demands what this server
  lacks is an error: a server must not run without the protection that it was asked for. So is a misspelling of such a
  flag, of a sensitive one, or of one that protects.
- A line of a flag file that cannot be a flag is an error with its number. gflags would skip all that follows it.
- As in Kudu, any flag can be changed by force. If the server reads that flag only when it starts, the new value is
  shown but never used, so that no part of the server acts on a value that the other parts do not know.
- A number that Kudu accepts for a size, a time or a count does not keep the server from starting. If the server does
  not support it, it uses the nearest number that it does, and warns.
Reads flag files, nothing else.
"""
import codecs
import difflib
import os
import re
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kudu_storage.common.limits import MIB
from kudu_storage.errors import InvalidArgument, Unsupported

type Value = bool | int | float | str
REDACTED: Final = "<redacted>"
IGNORED: Final = "is not a flag of this server and is ignored"
FILE_BYTES_MAX: Final = 1 * MIB
FILES_MAX: Final = 100      # of one command line; files that name each other end here
INT32: Final = (-(1 << 31), (1 << 31) - 1)      # the ranges of gflags' types
INT64: Final = (-(1 << 63), (1 << 63) - 1)
POSITIVE: Final = (1, INT32[1])
NOT_NEGATIVE: Final = (0, INT32[1])
NOT_NEGATIVE_64: Final = (0, INT64[1])
_TRUTH: Final = {**dict.fromkeys(("true", "t", "yes", "y", "1"), True),
                 **dict.fromkeys(("false", "f", "no", "n", "0"), False)}
_ARGUMENT: Final = re.compile(r"--?([A-Za-z][\w-]*)(?:=(.*))?\Z", re.DOTALL | re.ASCII)
_LINE: Final = re.compile(r"--?([A-Za-z][A-Za-z0-9_-]*)(?:(?:\s*=\s*|\s+)(.*))?\Z")
_MORE_IN_LINE: Final = re.compile(r"\s(#|--?[A-Za-z]|\\\Z)")


@dataclass(frozen=True, slots=True)
class Flag:
    """One flag. Its values have the type of `default`.

    Attributes:
        help: Empty for a flag that is accepted but has no effect here.
        least, most: The supported range of a number.
        choices: The allowed texts, in lower case. Empty allows any.
        accepts: The wider range of numbers that Kudu accepts, which is clamped to the supported one.
        runtime: SetFlag may change it.
        forceable: SetFlag changes it only by force, and the change takes effect.
        sensitive: --redact hides its value.
        public_form: Returns a value without the secrets that it may have. Only that form is ever shown.
        protects: It is a security setting.
        lacking: The missing feature that a value other than the default or the choices would need.
    """

    name: str
    default: Value
    help: str = ""
    least: float = 0
    most: float = (1 << 31) - 1
    choices: tuple[str, ...] = ()
    runtime: bool = False
    lacking: str = ""
    sensitive: bool = False
    protects: bool = False
    forceable: bool = False
    accepts: tuple[float, float] | None = None
    public_form: Callable[[str], str] = str

    @property
    def is_read_only_at_start(self) -> bool:
        return not (self.runtime or self.forceable)

    def parse(self, text: str) -> Value:
        """Parse a value, without clamping it. Raises InvalidArgument."""
        if isinstance(self.default, bool):
            if text.lower() not in _TRUTH:
                raise self._refused(text, "true or false")
            return _TRUTH[text.lower()]
        if not isinstance(self.default, str):
            return self._number(text)
        if "\0" in text:
            raise self._refused(text, "text without NUL")
        if self.choices and not self.lacking and text.lower() not in self.choices:
            raise self._refused(text, f"one of {', '.join(self.choices)}")
        return text.lower() if text.lower() in self.choices else text

    def _number(self, text: str) -> int | float:
        is_integer = isinstance(self.default, int)
        least, most = self.accepts or (self.least, self.most)
        wanted = f"{'an integer' if is_integer else 'a number'} from {least} to {most}"
        try:
            number = int(text, 16 if text[:2].lower() == "0x" else 10) if is_integer else float(text)
        except ValueError:
            raise self._refused(text, wanted) from None
        if not least <= number <= most:
            raise self._refused(text, wanted)
        return number

    def nearest_supported(self, value: Value) -> Value:
        """Clamp a number to the range that this server supports."""
        if isinstance(value, (bool, str)):
            return value
        return type(value)(min(max(value, self.least), self.most))

    def _refused(self, text: str, wanted: str) -> InvalidArgument:
        return InvalidArgument(f"--{self.name} takes {wanted}, not {self.public_form(text)!r:.80}")

    def check_supported(self, value: Value) -> None:
        """Raise Unsupported if the value needs a feature that this server lacks."""
        if self.lacking and value != self.default and value not in self.choices:
            other = " or ".join(filter(None, self.choices)) or "omitting the flag"
            shown = REDACTED if self.sensitive else text_of(value)
            raise Unsupported(f"--{self.name}={shown} needs {self.lacking}, which this server does not support",
                              advice=f"{other}, or an Apache Kudu server if the cluster needs this feature")


def text_of(value: object) -> str:
    """Format a value as gflags does."""
    return str(value).lower() if isinstance(value, bool) else str(value)


class Flags:
    """The values of one server's flags. `warnings` lists ignored flags and clamped values, for the log."""

    def __init__(self, known: Iterable[Flag], arguments: Sequence[str] = (),
                 values: Mapping[str, object] | None = None) -> None:
        """Parse a command line, then apply `values`, whose names must be known. Raises InvalidArgument or Unsupported.
        """
        self.known = {flag.name: flag for flag in known}
        self.given: dict[str, Value] = {}
        self.implied: dict[str, Value] = {}                 # Values that take the place of defaults.
        self.warnings: list[str] = []
        self.checks: list[Callable[[Flags], None]] = []     # each raises InvalidArgument for inconsistent values
        self._unused: dict[str, Value] = {}                 # Forced values that are shown, but never used.
        self._watchers: list[tuple[Callable[[], None], Collection[str]]] = []
        self._file_count = 0
        for name, text in self._pairs(arguments):
            self._take(name, text)
        for name, value in (values or {}).items():
            if name not in self.known:
                raise InvalidArgument(f"there is no flag {name}{self._guess(name)}")
            self._take(name, ",".join(map(str, value)) if isinstance(value, (list, tuple)) else text_of(value))
        for name, given in self.given.items():
            self.given[name] = used = self.known[name].nearest_supported(given)
            self.known[name].check_supported(used)
            if used != given:
                self.warnings.append(f"--{name}={text_of(given)} is treated as {text_of(used)}")

    def __getitem__(self, name: str) -> Any:
        return self.given[name] if name in self.given else self.implied.get(name, self.known[name].default)

    def was_set(self, name: str) -> bool:
        """Whether the flag was given at the start, changed since, or implied."""
        return name in self.given or name in self._unused or self[name] != self.known[name].default

    def latest(self, name: str) -> Value:
        """The value that was set last, whether or not the server uses it."""
        return self._unused[name] if name in self._unused else self.given.get(name, self[name])

    def shown(self, name: str, redacts: bool) -> str:
        """Return a flag's value for display, redacted if necessary."""
        flag = self.known[name]
        return REDACTED if redacts and flag.sensitive else flag.public_form(text_of(self.latest(name)))

    def items_of(self, name: str) -> list[str]:
        """Return the items of a comma-separated value."""
        return _items(self[name])

    def change(self, name: str, text: str, *, force: bool = False, check_consistency: bool = True) -> None:
        """Give a runtime flag, or by force any flag, another value.

        Raises InvalidArgument or Unsupported, also if a watcher does. The flag then keeps its value.
        """
        flag = self.known.get(name)
        if flag is None or not (flag.runtime or force):
            raise InvalidArgument(f"--{name} cannot change while the server runs")
        value = flag.nearest_supported(flag.parse(text))
        flag.check_supported(value)
        if flag.is_read_only_at_start:
            self._unused[name] = value
            return
        before, self.given = self.given, {**self.given, name: value}
        try:
            for check in self.checks if check_consistency else ():
                check(self)
            self._notify(name)
        except (InvalidArgument, Unsupported):
            self.given = before
            self._notify(name)
            raise

    def imply(self, name: str, value: Value) -> None:
        """Give a flag a value that follows from other settings. It counts unless the flag is given."""
        if self.implied.get(name) != value:
            self.implied[name] = value
            self._notify(name)

    def watch(self, watcher: Callable[[], None], names: Collection[str] = ()) -> None:
        """Call the watcher now, and after each change of one of these flags. No names means any flag."""
        self._watchers.append((watcher, names))
        watcher()

    def _notify(self, name: str) -> None:
        for watcher, names in self._watchers:
            if not names or name in names:
                watcher()

    # -- reading -------------------------------------------------------------------------------------------------------
    def _pairs(self, arguments: Sequence[str]) -> Iterator[tuple[str, str | None]]:
        left = deque(arguments)
        while left:
            argument = left.popleft()
            found = _ARGUMENT.match(argument)
            if found is None:
                raise InvalidArgument(f"{argument!r:.80} is not a flag", advice="--name=value")
            name, text = found[1].replace("-", "_"), found[2]
            if text is None and left and not _ARGUMENT.match(left[0]) and self._switch(name) is None:
                text = left.popleft()
            yield name, text

    def _switch(self, name: str) -> Flag | None:
        """Return the boolean flag that this name turns on or off."""
        flag = self.known.get(name) or self.known.get(name.removeprefix("no"))
        return flag if flag is not None and isinstance(flag.default, bool) else None

    def _take(self, name: str, text: str | None) -> None:
        switch = self._switch(name)
        if switch is not None and text is None:
            self.given[switch.name] = name == switch.name
        elif switch is not None and name != switch.name:
            raise InvalidArgument(f"--{name} takes no value", advice=f"--{switch.name}=false")
        elif name not in self.known and name not in ("flagfile", "fromenv", "tryfromenv"):
            self._ignore_unknown(name)
        elif text is None:
            raise InvalidArgument(f"--{name} needs a value", advice=f"--{name}=VALUE")
        elif name == "flagfile":
            for path in _items(text):
                self._take_file(path)
        elif name in self.known:
            self.given[name] = self.known[name].parse(text)
        else:
            self._take_environment(_items(text), must_be_there=name == "fromenv")

    def _ignore_unknown(self, name: str) -> None:
        """Warn about an unknown flag, or raise InvalidArgument if it looks like a misspelled security flag."""
        if name.lower() in self.known:
            raise InvalidArgument(f"--{name} must be written in lower case: --{name.lower()}")
        meant = self._closest(name)
        if meant is not None and (meant.protects or meant.sensitive or meant.lacking):
            raise InvalidArgument(f"there is no flag --{name}{self._guess(name)}")
        self.warnings.append(f"--{name} {IGNORED}{self._guess(name)}")

    def _take_environment(self, names: Iterable[str], *, must_be_there: bool) -> None:
        for name in names:
            text = os.environ.get(f"FLAGS_{name}")
            if text is not None and not name.endswith("fromenv"):
                self._take(name, text)
            elif must_be_there:
                raise InvalidArgument(f"--fromenv: FLAGS_{name} is not in the environment")

    def _take_file(self, path: str) -> None:
        self._file_count += 1
        if self._file_count > FILES_MAX:
            raise InvalidArgument(f"more than {FILES_MAX} flag files were read; check whether they include each other",
                                  path=path)
        for number, line in enumerate(map(str.strip, _read(path).splitlines()), 1):
            try:
                if line and not line.startswith("#"):
                    self._take(*_pair_of_line(line))
            except InvalidArgument as error:
                error.path = error.path or f"{path} line {number}"
                raise

    def _closest(self, name: str) -> Flag | None:
        close = difflib.get_close_matches(name[:100], self.known, n=1, cutoff=0.9)
        return self.known[close[0]] if close else None

    def _guess(self, name: str) -> str:
        meant = self._closest(name)
        return "" if meant is None else f"; did you mean --{meant.name}?"


def _items(text: str) -> list[str]:
    return [item for item in map(str.strip, text.split(",")) if item]


def _pair_of_line(line: str) -> tuple[str, str | None]:
    """Parse one line of a flag file. Quotes around a value are removed, as a shell would: no path is meant to begin
    with one."""
    found = _LINE.match(line)
    if found is None:
        raise InvalidArgument(f"{line!r:.80} is not a flag", advice="--name=value, or # before a comment")
    name, text = found[1].replace("-", "_"), found[2]
    if text and text[0] in "'\"" and text.find(text[0], 1) == len(text) - 1:
        return name, text[1:-1]
    if _MORE_IN_LINE.search(line):
        raise InvalidArgument(f"{line!r:.80} has more than one flag, or a trailing comment",
                              advice="one flag or comment per line; quote the value if all of this belongs to it")
    return name, text


def _read(path: str) -> str:
    try:
        with open(path, "rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except (OSError, ValueError) as error:
        raise InvalidArgument(f"cannot read the flag file: {getattr(error, 'strerror', error)}", path=path) from None
    if len(data) > FILE_BYTES_MAX:
        raise InvalidArgument(f"the flag file is larger than the limit of {FILE_BYTES_MAX} bytes", path=path)
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16", "replace")
    return data.decode("utf-8-sig", "surrogateescape")      # names of files may have any bytes


def help_rows(known: Iterable[Flag]) -> list[tuple[str, str]]:
    """Return the rows for --help: each flag that has an effect, with its default and its help text."""
    return [(f"--{flag.name}={text_of(flag.default)}", flag.help) for flag in known if flag.help]
