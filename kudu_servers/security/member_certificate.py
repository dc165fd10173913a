"""A server's certificate under mutual TLS (--rpc_member_names), and the users that certificates stand for.

- A member's certificate stands for the service user. Any other one stands for its first name, and is rejected if that
  is the name of the service user.
- Nothing else authenticates: the server accepts no token, and a master issues none.
It needs no package but the standard library.
"""
import ssl

from kudu_servers.security.options import SecurityOptions
from kudu_servers.security.secrets import read_pem
from kudu_storage.errors import AuthenticationRefused, InvalidArgument
from kudu_storage.rpc.certificate_files import MEMBER, Tls
from kudu_storage.rpc.negotiation import Identity
from kudu_storage.rpc.negotiation.certificates import names_of
from kudu_storage.rpc.negotiation.tls import try_handshake_between


class MemberCertificate:
    """One version of a server's files. The constructor blocks, and raises InvalidArgument."""

    def __init__(self, options: SecurityOptions) -> None:
        read_pem("rpc_private_key_file", options.rpc_private_key_file,
                 private=not options.allow_world_readable_credentials)
        self.tls = Tls(certificate=options.rpc_certificate_file, key=options.rpc_private_key_file,
                       ca=options.rpc_ca_certificate_file, members=options.member_names)
        self.tls.check_member()
        loaded = self.tls.loaded
        try:
            options.restrict(loaded.serving)
            options.restrict(loaded.calling)
            try_handshake_between(loaded.calling, loaded.serving)
        except ssl.SSLError as error:
            raise InvalidArgument(
                f"no server with the CAs in {options.rpc_ca_certificate_file} would accept this certificate: "
                f"{getattr(error, 'verify_message', error)}", path=options.rpc_certificate_file,
                advice="a certificate of one of them for serverAuth and clientAuth, followed by its intermediate CAs, "
                       "and --rpc_tls_ciphers that fit its key") from None

    def identity_of(self, certificate: bytes) -> Identity:
        """Return the user of a caller's verified certificate. Raises AuthenticationRefused."""
        if self.tls.is_member(certificate):
            return Identity(MEMBER, "certificate")
        user = next(iter(names_of(certificate)), "")
        if user in ("", MEMBER):
            raise AuthenticationRefused(f"a client's certificate must have a name, and one other than {MEMBER!r}")
        return Identity(user, "certificate")
