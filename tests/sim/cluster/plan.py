"""A plan is everything that decides a run: the cluster's settings, and which actions begin when. Pure data."""
import dataclasses
import json
import textwrap
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Settings:
    """The cluster's size and flags.

    Attributes:
        loses_data: Faults may destroy a server's disks or its unsynced log, so every table needs several replicas.
        node_count: If not 0, the cluster is a group that begins with so many nodes. See groups/.
        machine_count: If not 0, the tablet servers take turns at so many values of --machine_name.
        preempt_one_in, stall_s: See `Kernel` in kernel/kernel.h.
        outage_heartbeats_max: No fault keeps a server away for longer.
        flags: Of both kinds of servers. SHARED in a value stands for a directory that all hosts have mounted.
        knobs: See knobs.py.
    """

    master_count: int = 3
    tserver_count: int = 5
    node_count: int = 0
    machine_count: int = 0
    data_disk_count: int = 0        # with none, the data is on the WAL's disk
    loses_data: bool = False
    preempt_one_in: int = 0
    stall_s: float = 0.001
    outage_heartbeats_max: int = 60
    flags: dict[str, object] = field(default_factory=dict)
    master_flags: dict[str, object] = field(default_factory=dict)
    tserver_flags: dict[str, object] = field(default_factory=dict)
    knobs: dict[str, int] = field(default_factory=dict)

    @property
    def heartbeat_s(self) -> float:
        """Raft's heartbeat interval. Actions and checks scale their durations by it."""
        return self.flags.get("raft_heartbeat_interval_ms", 500) / 1000


@dataclass(frozen=True)
class Step:
    """One action. Its choices come from a seed of its own, so that removing other steps does not change them."""

    at_s: float     # after the cluster came up, not counting time that is skipped
    action: str
    seed: int
    is_unaided: bool = False    # It is a fault of the idle cluster, and `at_s` counts from the end of all other steps.


@dataclass(frozen=True)
class Plan:
    """duration_s: after so long, all faults end and all workloads finish."""

    seed: int
    duration_s: float
    settings: Settings
    steps: tuple[Step, ...]

    def describe(self) -> str:
        settings = dataclasses.asdict(self.settings)
        flags = [f"--{name}={value}" for kind in ("flags", "master_flags", "tserver_flags")
                 for name, value in settings.pop(kind).items()]
        return "\n".join([f"seed {self.seed}: {', '.join(f'{name}={value}' for name, value in settings.items())}",
                          *textwrap.wrap(" ".join(flags), 120, break_on_hyphens=False),
                          *(f"{step.at_s:13.4f} {step.action}{' (unaided)' * step.is_unaided}" for step in self.steps),
                          ""])

    def to_json(self, indent: int | None = None) -> str:
        return json.dumps(dataclasses.asdict(self), indent=indent)

    @classmethod
    def from_json(cls, text: str) -> Plan:
        fields = json.loads(text)
        return cls(fields["seed"], fields["duration_s"], Settings(**fields["settings"]),
                   tuple(Step(**step) for step in fields["steps"]))
