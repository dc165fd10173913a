"""Makes the raw timeline of a run, which is the standard error of all its processes, readable."""
import re
from collections.abc import Iterator
from typing import NamedTuple

_LINE = re.compile(r"(?P<time>\d+\.\d{6}) (?P<host>\S+) (?:(?P<level>[DIWEC])(?:\d{8} [\d:.]+)? \w+\] )?(?P<text>.*)")
_SERVER_UUID = re.compile(r"(?:for a new server with UUID|: master|: tablet server) ([0-9a-f]{32})(?: listens|$)")
_ID = re.compile(r"\b[0-9a-f]{32}\b")
_CATALOG = "0" * 32
# Routine lines that a story seldom needs. Warnings about an unreachable peer repeat for each of its tablets.
_ROUTINE = re.compile(r"signed a certificate|registered with master|has registered|formatted |created a replica"
                      r"|is responding again|Raft RPCs to peer|failed to heartbeat|replacing the connection")


class Event(NamedTuple):
    """level: a log level's initial, "*" for what the simulation did, or "" for other output."""

    time_s: float
    host: str
    level: str
    text: str


def events(timeline: str) -> list[Event]:
    found: list[Event] = []
    for line in timeline.splitlines():
        if match := _LINE.fullmatch(line):
            is_note = not match["level"] and match["text"].startswith("* ")
            found.append(Event(float(match["time"]), match["host"], "*" if is_note else match["level"] or "",
                               match["text"].removeprefix("* ")))
        elif found:
            found[-1] = found[-1]._replace(text=f"{found[-1].text}\n{line}")
        else:
            found.append(Event(0, "", "", line))
    return found


def readable(timeline: str, *, verbose: bool = False) -> Iterator[str]:
    """Servers are named by their hosts, and other ids are shortened. Unless verbose, routine lines are left out."""
    all_events = events(timeline)
    names = _server_names(all_events)
    for event in all_events:
        if verbose or event.level not in ("D", "I", "W") or not _ROUTINE.search(event.text):
            text = _ID.sub(lambda match: names.get(match[0], match[0][:6]), event.text).replace("\n", "\n" + " " * 26)
            yield f"{event.time_s:13.4f} {event.host:9} {event.level:1} {text}"


def _server_names(all_events: list[Event]) -> dict[str, str]:
    """A server that was emptied has a new UUID, which gets a prime: tserver2'."""
    names = {_CATALOG: "sys.catalog"}
    for event in all_events:
        if (match := _SERVER_UUID.search(event.text)) and match[1] not in names:
            names[match[1]] = event.host + "'" * sum(name.rstrip("'") == event.host for name in names.values())
    return names
