"""The state of a node's group as metrics in a program's own Prometheus registry."""
from collections.abc import Callable, Iterator

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from kudu_servers.node.status import NodeStatus
from kudu_storage.errors import TabletClosed

_GAUGES: dict[str, tuple[str, Callable[[NodeStatus], int]]] = {
    "failures_survived": ("Number of further nodes that may fail while the group stays available.",
                          lambda status: status.failures_survived),
    "available": ("1 if all tables can be read and written, otherwise 0.", lambda status: status.is_available),
    "ready": ("1 if this node is a voter of all tables, otherwise 0.", lambda status: status.is_ready),
    "members": ("Number of nodes in the group.", lambda status: len(status.members)),
    "problems": ("Number of problems that the node's status names.", lambda status: len(status.problems)),
}


class NodeCollector(Collector):
    """Each scrape asks all nodes, so every worker of a program reports the same."""

    def __init__(self, status_of: Callable[[], NodeStatus]) -> None:
        self._status_of = status_of

    def describe(self) -> list[GaugeMetricFamily]:
        return [GaugeMetricFamily(f"kudu_node_{name}", text, labels=["node"]) for name, (text, _) in _GAUGES.items()]

    def collect(self) -> Iterator[GaugeMetricFamily]:
        try:
            status = self._status_of()
        except TabletClosed:
            return
        for family, (_, value_of) in zip(self.describe(), _GAUGES.values(), strict=True):
            family.add_metric([status.name], value_of(status))
            yield family
