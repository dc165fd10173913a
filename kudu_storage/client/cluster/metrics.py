"""The resource metrics that servers report for an operation. Pure."""
from dataclasses import dataclass, field

from kudu_storage.common.protos import pb


@dataclass(slots=True)
class Metrics:
    """Totals by the field names of kudu.tserver.ResourceMetricsPB."""

    totals: dict[str, int] = field(default_factory=dict)

    def add(self, reported: pb.ResourceMetricsPB) -> None:
        """Add the metrics of one response."""
        for described, value in reported.ListFields():
            self.totals[described.name] = self.totals.get(described.name, 0) + value
