
from kudu_storage._native.applying.proposals import Proposal, WriteCheck
from kudu_storage._native.rows.layout import Projection
from kudu_storage.local_replica.replicated.admission import Unfit

class AdmissionBase:
    """The native base of Admission. The subclass sets the attributes and provides _learn() and _unfit()."""

    _check: WriteCheck
    _schemas: dict[bytes, tuple[Projection, bytes]]     # by the client's SchemaPB

    def check(self, write: Proposal) -> Unfit | None:
        """None: it may be proposed."""
