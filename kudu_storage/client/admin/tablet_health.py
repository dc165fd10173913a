"""The rule of a tablet's health, which `cluster ksck` and the master's pages share. It is that of Kudu's ksck. Pure."""
from enum import Enum

from kudu_storage.common.majority import is_majority


class TabletHealth(Enum):
    """A tablet's health. A table has that of its worst tablet."""

    HEALTHY = "healthy"
    RECOVERING = "recovering"
    UNDER_REPLICATED = "under-replicated"
    UNAVAILABLE = "unavailable"
    CONSENSUS_MISMATCH = "conflicted"


def tablet_health(*, replication_factor: int, voter_count: int, running_count: int, copying_count: int,
                  leader_count: int, conflict_count: int) -> tuple[TabletHealth, str]:
    """Return a tablet's health, and the reason in the words of Kudu's tool.

    `running_count` counts voters only. `conflict_count` counts replicas whose config differs from the master's.
    """
    if copying_count:
        return TabletHealth.RECOVERING, f"{copying_count} on-going tablet copies"
    if not is_majority(running_count, voter_count):
        return TabletHealth.UNAVAILABLE, f"{voter_count - running_count} replica(s) not RUNNING"
    if running_count < voter_count:
        return TabletHealth.UNDER_REPLICATED, f"{voter_count - running_count} replica(s) not RUNNING"
    if voter_count < replication_factor:
        return (TabletHealth.UNDER_REPLICATED,
                f"configuration has {voter_count} replicas vs desired {replication_factor}")
    if leader_count != 1:
        return TabletHealth.UNAVAILABLE, "expected one LEADER replica"
    if conflict_count:
        return (TabletHealth.CONSENSUS_MISMATCH,
                f"{conflict_count} replicas' active configs disagree with the leader master's")
    return TabletHealth.HEALTHY, ""
