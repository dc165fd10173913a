"""What the doctor knows about a cluster, and what it concludes. Pure."""
from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kudu_storage.admin.health import Report, TabletReport
from kudu_storage.common.opid import OpId

_NAMES_SHOWN: Final = 5


@dataclass(slots=True)
class Evidence:
    """The report of ksck, and what else was asked of the servers.

    Attributes:
        last_op_ids: Where the logs of tablets without a majority end, by tablet ID and server UUID.
        master_directories: Each master's --fs_* flags by its UUID, if the masters have no leader.
        failed_after_s: The tablet servers' --follower_unavailable_considered_failed_sec.
    """

    report: Report
    last_op_ids: dict[tuple[str, str], OpId] = field(default_factory=dict)
    master_directories: dict[str, Mapping[str, str]] = field(default_factory=dict)
    failed_after_s: int = 300

    @property
    def masters(self) -> str:
        """The MASTERS argument of a command."""
        return ",".join(master.address for master in self.report.survey.masters)

    def longest_log(self, tablet_id: str, uuids: Sequence[str]) -> str | None:
        """Return the server whose log is the most up to date by Raft's rule, or None unless all logs are known."""
        if not uuids or any((tablet_id, uuid) not in self.last_op_ids for uuid in uuids):
            return None
        return max(uuids, key=lambda uuid: (*self.last_op_ids[tablet_id, uuid], uuid))


class Command(NamedTuple):
    """A command of this package: its name, such as "tserver unregister", and its unquoted arguments and flags."""

    name: str
    arguments: Sequence[str]
    flags: Sequence[str] = ()
    is_offline: bool = False


class Step(NamedTuple):
    """Advice in full sentences, and the commands that carry it out."""

    text: str
    commands: Sequence[Command] = ()


class Finding(NamedTuple):
    """One cause. Its steps begin with the one that loses least. A warning does not make the cluster unhealthy."""

    cause: str
    steps: Sequence[Step]
    tablets: Sequence[TabletReport] = ()
    is_warning: bool = False


def listed(names: Iterable[str]) -> str:
    """Join the first few of the distinct names, sorted, for a sentence."""
    found = sorted(set(names))
    if len(found) > _NAMES_SHOWN:
        found[_NAMES_SHOWN:] = [f"{len(found) - _NAMES_SHOWN:,} more"]
    return " and ".join(filter(None, (", ".join(found[:-1]), *found[-1:])))


def counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'s' * (count != 1)}"
