"""The CA's entry in the catalog, and how a renewal or a rotation changes it. Opens nothing; loading a key is slow.

    one CA --rotated()--> a new CA signs, and the previous one is still trusted --finished()--> one CA

- There is one entry, and Kudu's two fields hold the CA that signs. A Kudu master aborts if it finds a second entry.
- A renewal keeps the key and the name, so the old and the new certificate verify the same servers.
- A new CA is cross-signed by the previous one. Peers that know only an earlier CA therefore accept its certificates,
  and servers can switch in any order.
- Each CA has a name of its own, because Kudu's certificates identify their issuer by nothing else.
"""
import secrets
from typing import Final

from kudu_servers.security.certificates import CA_NAME, LIFE_S_MAX, CertificateAuthority
from kudu_storage.common.protos import pb
from kudu_storage.rpc.negotiation.certificates import validity_of

# Java's PKIX validator accepts five intermediate certificates by default.
CROSS_CERTIFICATES_MAX: Final = 4
_EXPIRY_MARGIN_S: Final = 3600


class CaEntry:
    """An immutable entry. The methods that change the CA return the message to store. Raises BadFormat."""

    def __init__(self, stored: bytes, password: bytes = b"") -> None:
        self.stored, self._password = stored, password
        entry = pb.CaEntryPB.FromString(stored)
        self.authority = CertificateAuthority(entry.private_key, entry.certificate, password)
        self.state = entry.state
        self.state.certificate = entry.certificate

    @property
    def trusted(self) -> list[bytes]:
        """The certificates that servers and clients should trust, beginning with that of the CA that signs."""
        return list(filter(None, (self.state.certificate, self.state.previous_certificate)))

    def trusted_by_kudu(self, now: float) -> list[bytes]:
        """Return the certificates for a tablet server of Kudu, which takes no chain with its own certificate.

        OpenSSL builds that server's chain from what it trusts. So during a rotation it gets the new CA only as a
        cross-certificate, which it then presents.
        """
        previous = self.state.previous_certificate
        if previous and validity_of(previous).expires_at > now + _EXPIRY_MARGIN_S:
            return [previous, self.state.cross_certificates[0]]
        return self.trusted

    def has_expired(self, now: float) -> bool:
        return now >= self.authority.expires_at.timestamp()

    def needs_renewal(self, life_s: int, now: float) -> bool:
        """Whether less than half of `life_s` is left. Clients have that long to learn the renewed certificate."""
        return self.authority.expires_at.timestamp() - now < min(life_s, LIFE_S_MAX) / 2

    def renewed(self, life_s: int) -> pb.CaEntryPB:
        entry = self._next()
        # The same key and name verify the same servers.
        entry.certificate = self.authority.sign_authority(self.authority, life_s)
        return entry

    def rotated(self, life_s: int, bits: int, now: float) -> pb.CaEntryPB:
        old, entry = self.authority, self._next()
        # Kudu's certificates identify their issuer only by its name.
        new = CertificateAuthority.new(life_s, bits, self._password, f"{CA_NAME}-{secrets.token_hex(4)}")
        entry.private_key, entry.certificate = new.private_key, new.certificate
        entry.state.previous_certificate = old.certificate
        entry.state.cross_certificates.insert(0, old.sign_authority(new, int(old.expires_at.timestamp() - now)))
        del entry.state.cross_certificates[CROSS_CERTIFICATES_MAX:]
        return entry

    def finished(self) -> pb.CaEntryPB:
        entry = self._next()
        entry.state.ClearField("previous_certificate")
        return entry

    def _next(self) -> pb.CaEntryPB:
        entry = pb.CaEntryPB.FromString(self.stored)
        entry.state.version += 1
        return entry
