"""What `cluster rebalance` says about the sizes of the servers' replicas. Kudu's tool has no such report. Pure."""
from kudu_storage.cli.table import human_bytes, table_text
from kudu_storage.client.admin.health import Report
from kudu_storage.client.admin.rebalancer import RebalanceSettings, target_usages
from kudu_storage.client.admin.rebalancing.sizes import Loads, Usage

_LARGE_SKEW = 0.5       # of the servers' mean size; it is mentioned even if only counts are to be balanced


def sizes_text(report: Report, settings: RebalanceSettings, form: str) -> str:
    """Return a section of the report with each server's size and free space."""
    rows = [(uuid, report.survey.tablet_servers[uuid].address, human_bytes(usage.size_bytes), *_space(usage))
            for uuid, usage in target_usages(report, settings).items()]
    headers = ("UUID", "Address", "Replica Size", "Fullness", "Free Space", "Room For Moves")
    return f"Per-server disk usage:\n{table_text(headers, rows, form)}\n"


def size_skew(report: Report, settings: RebalanceSettings) -> str:
    """Return a phrase that compares the fullest server with the emptiest, or "" if they are close enough."""
    usages, threshold = target_usages(report, settings), settings.size_imbalance_threshold

    def describe(uuid: str) -> str:
        usage, address = usages[uuid], report.survey.tablet_servers[uuid].address
        capacity = f" of {human_bytes(int(usage.capacity_bytes))}" if usage.capacity_bytes else ""
        return f"{human_bytes(usage.size_bytes)}{capacity} on {address}"

    pair = next(Loads(usages, _LARGE_SKEW if threshold is None else threshold).imbalances(), None)
    return f"the replicas take {describe(pair[0])}, but {describe(pair[1])}" if pair else ""


def _space(usage: Usage) -> tuple[str, ...]:
    if usage.capacity_bytes is None:
        return ("N/A",) * 3
    return (f"{min(usage.size_bytes / usage.capacity_bytes, 1):.1%}",
            *(human_bytes(max(int(size), 0)) for size in (usage.free_bytes, usage.room_bytes)))
