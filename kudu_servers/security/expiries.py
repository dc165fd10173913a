"""When the certificates in a server's files and that of the cluster's CA expire, and the log lines that warn of it.

These are the certificates in use, which differ from the files after a failed reload. Any thread may add one.
"""
import logging
import time
from collections.abc import Sequence
from typing import Final

from kudu_storage.common.certificate_expiry import expiry_warning
from kudu_storage.common.protos import pb
from kudu_storage.rpc.negotiation.certificates import validity_of

CLUSTER_CA: Final = "ipki_ca"
_REPEAT_S: Final = 86_400
_log = logging.getLogger(__name__)


class Expiries:
    """Attributes:
        by_source: The certificates by the flag that names their file, or CLUSTER_CA. It is replaced, never modified.
    """

    def __init__(self) -> None:
        self.by_source: dict[str, pb.CertificatePB] = {}
        self._logged: dict[str, tuple[float, bool]] = {}        # when, and whether it had expired

    def add(self, source: str, chain: Sequence[bytes], *, is_required: bool) -> None:
        """Record the first expiry in a chain of DER certificates. Raises BadFrame."""
        self._logged.pop(source, None)
        is_cluster_ca = source == CLUSTER_CA
        self.by_source = {**self.by_source, source: pb.CertificatePB(
            name="the certificate of the cluster's CA" if is_cluster_ca else f"the certificate in --{source}",
            expires_at=min(validity_of(certificate).expires_at for certificate in chain), is_required=is_required,
            is_cluster_ca=is_cluster_ca)}
        self.log_warnings()

    def remove(self, source: str) -> None:
        self.by_source = {other: one for other, one in self.by_source.items() if other != source}

    @property
    def first(self) -> pb.CertificatePB | None:
        """The certificate in a file that expires first."""
        return min((one for one in self.by_source.values() if not one.is_cluster_ca), default=None,
                   key=lambda one: one.expires_at)

    def log_warnings(self) -> None:
        """Log each certificate that expires soon once a day, and once more when it has expired."""
        now = time.time()
        for source, certificate in self.by_source.items():
            warning = expiry_warning(certificate.name, certificate.expires_at, now)
            has_expired = now >= certificate.expires_at
            logged_at, had_expired = self._logged.get(source, (-_REPEAT_S, False))
            if warning is not None and (abs(now - logged_at) >= _REPEAT_S or has_expired != had_expired):
                self._logged[source] = now, has_expired
                _log.log(logging.ERROR if has_expired and certificate.is_required else logging.WARNING, "%s%s", warning,
                         "" if certificate.is_cluster_ca else "; try: replace the file")
