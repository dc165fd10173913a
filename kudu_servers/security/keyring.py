"""A server's credentials: its certificate, Kerberos keytab, trusted CAs and token verification keys.

    without keys --make_keys()--> self-signed --certify()--> signed          add_signing_keys(): tokens are accepted

- A server whose flags demand security has its keys before it listens, or does not start.
- Other servers may wait until a peer needs keys. Until then `cryptography` is not even imported.
- Under mutual TLS the certificate comes from use_member_certificate(). Keys serve only authorization tokens.
Used from the loop's thread, except for the methods that block.
"""
import importlib.util
import logging
import socket
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from kudu_servers.security.ca_wire import cluster_ca_of, put_cluster_ca
from kudu_servers.security.expiries import CLUSTER_CA, Expiries
from kudu_servers.security.member_certificate import MemberCertificate
from kudu_servers.security.options import SecurityOptions
from kudu_servers.security.secrets import read_file
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFormat, Unsupported
from kudu_storage.rpc.certificate_files import MEMBER
from kudu_storage.rpc.negotiation import Credentials, EncryptionPolicy, Identity, Keytab, ServerTerms
from kudu_storage.rpc.negotiation.certificates import issuers_of
from kudu_storage.rpc.options import ConnectionOptions, this_user
lazy from kudu_servers.security.certificates import identity_in
lazy from kudu_servers.security.own_certificate import OwnCertificate
lazy from kudu_servers.security.tokens import TokenVerifier
lazy from kudu_servers.security.web_tokens import JwtVerifier

NO_KEYS_WANTED: Final = (1 << 63) - 1       # as a heartbeat's latest_tsk_seq_num
_CERTIFICATE_ADVICE: Final = ("a valid certificate of the cluster's CA, with tls=kudu_storage.Tls(...) or a command's "
                              "--tls_certificate, --tls_key, --tls_ca and --tls_members; a server needs "
                              "--rpc_member_names")
_log = logging.getLogger(__name__)


class Keyring:
    """The credentials of one server. Raises Unsupported if its flags need a package that is missing.

    Attributes:
        terms: The negotiation settings for the server's RPC options.
        is_mutual: Only certificates of the operator's CA authenticate.
        identity: The service user, from open() on.
        tokens: The token verifier, or None without keys.
        certificate: The server's certificate, or None without keys, without encryption or under mutual TLS.
        expiries: When the certificates in files, and that of the cluster's CA, expire.
        cluster_ca: The state of the cluster's CA when it signed the server's certificate.
    """

    def __init__(self, options: SecurityOptions) -> None:
        self.options, self.is_mutual = options, bool(options.rpc_member_names)
        if options.enable_jwt_token_auth and importlib.util.find_spec("jwt") is None:
            raise Unsupported("--enable_jwt_token_auth needs the package PyJWT",
                              advice="pip install 'kudu-storage[security]'")
        self._speaks_tls = options.rpc_encryption != "disabled"
        self.terms = ServerTerms(
            require_authentication=options.rpc_authentication == "required",
            require_encryption=options.rpc_encryption == "required" or self.is_mutual,
            encrypt_loopback=options.rpc_encrypt_loopback_connections or self.is_mutual,
            certificate_advice=_CERTIFICATE_ADVICE if self.is_mutual else None,
            make_tls=self.make_keys if self._speaks_tls else None)
        self.identity = Identity(MEMBER, "certificate") if self.is_mutual else Identity(this_user(), "plain")
        self.tokens: TokenVerifier | None = None
        self.certificate: OwnCertificate | None = None
        self.expiries = Expiries()
        self.cluster_ca = pb.ClusterCaPB()
        self._credentials = Credentials()
        self._making = threading.Lock()
        self._trouble = ""

    def open(self, *, may_wait: bool = False) -> None:
        """Log in, and generate keys unless `may_wait` lets that be deferred. Blocks.

        Raises InvalidArgument, BadFormat or KerberosUnavailable.
        """
        options = self.options
        if options.keytab_file:
            self._log_in()
        if options.enable_jwt_token_auth and self.terms.check_jwt is None:
            self.use_jwks(self.load_jwks())
        if options.demands or (self._speaks_tls and not may_wait and not self.is_mutual):
            self.make_keys()

    def _log_in(self) -> None:
        options = self.options
        read_file("keytab_file", options.keytab_file, private=not options.allow_world_readable_credentials)
        principal = options.principal
        if "_HOST" in principal:
            principal = principal.replace("_HOST", socket.getfqdn().lower())
        keytab = Keytab(options.keytab_file, principal, auth_to_local=options.use_system_auth_to_local)
        self.terms.keytab, self.identity = keytab, Identity(keytab.user, "kerberos", keytab.principal)
        self._credentials.set_server(keytab, None)
        _log.info("logged in from the Kerberos keytab as %s (user %s)", keytab.principal, keytab.user)

    def make_keys(self) -> None:
        """Generate the keys, unless they exist. Blocks, and may be called from any thread."""
        with self._making:
            if self.tokens is not None:
                return
            if not self.is_mutual:
                self.terms.check_certificate = identity_in
                if self._speaks_tls and self.certificate is None:
                    self.use_certificate(self.load_certificate())
            self.tokens = TokenVerifier()

    def load_certificate(self) -> OwnCertificate:
        """Read the operator's files, or else generate a key. Blocks. Raises InvalidArgument or BadFormat."""
        return OwnCertificate(self.options, self.identity, is_reload=self.certificate is not None)

    def use_certificate(self, certificate: OwnCertificate) -> None:
        """Present a certificate on new connections."""
        if certificate.external_chain:
            self._note_expiries(certificate.external_chain, certificate.external_cas)
        self.terms.tls, self.certificate = certificate.tls, certificate
        self.terms.refresh_tls = self.drop_expired_certificate      # The next heartbeat would be too late for a client.

    def use_member_certificate(self, certificate: MemberCertificate) -> None:
        """Present a certificate on new connections in both directions, and demand one of the peer."""
        loaded = certificate.tls.loaded
        self._note_expiries(loaded.chain, loaded.trusted)
        self.terms.tls, self.terms.check_certificate = loaded.server_tls, certificate.identity_of
        self._credentials.set_mutual(loaded.calling, certificate.tls.check_server, self.options.rpc_ca_certificate_file)

    def _note_expiries(self, chain: Sequence[bytes], cas: Sequence[bytes]) -> None:
        self.expiries.add("rpc_certificate_file", chain, is_required=True)
        if issuers := issuers_of(chain, cas):
            self.expiries.add("rpc_ca_certificate_file", issuers, is_required=True)
        else:
            self.expiries.remove("rpc_ca_certificate_file")

    def load_jwks(self) -> JwtVerifier:
        """Read the keys that verify JWTs. Blocks. Raises InvalidArgument."""
        return JwtVerifier(self.options)

    def use_jwks(self, verifier: JwtVerifier) -> None:
        self.terms.check_jwt = verifier.user_of

    def calling(self, options: ConnectionOptions) -> ConnectionOptions:
        """Adapt `options` for this server's outgoing RPCs, which demand the same security as its incoming ones."""
        terms, policy = self.terms, EncryptionPolicy.OPTIONAL
        if terms.encrypt_loopback:
            policy = EncryptionPolicy.REQUIRED
        elif terms.require_encryption or terms.require_authentication:      # keys must not arrive unencrypted
            policy = EncryptionPolicy.REQUIRED_REMOTE
        return replace(options, credentials=self._credentials, encryption_policy=policy, offer_tls=self._speaks_tls,
                       require_authentication=terms.require_authentication,
                       sasl_protocol_name=terms.keytab.service if terms.keytab else options.sasl_protocol_name)

    # -- credentials from the masters ----------------------------------------------------------------------------------
    @property
    def uses_cluster_ca(self) -> bool:
        return self._speaks_tls and not self.options.rpc_certificate_file

    @property
    def request(self) -> bytes:
        """The CSR that a master should sign, or empty if there is none."""
        return self.certificate.request if self.certificate is not None else b""

    def certify(self, signed: bytes, cas: Sequence[bytes], state: pb.ClusterCaPB | None = None) -> None:
        """Adopt the certificate signed for `request`, or ignore it if none was requested. Raises BadFormat."""
        if self.certificate is not None and self.request:
            state = state or pb.ClusterCaPB()       # Kudu's masters send none
            self.certificate.adopt(signed, cas, state.cross_certificates)
            self.cluster_ca = state
            self._present(self.certificate)

    def follow_cluster_ca(self, version: int) -> None:
        """Request a new certificate if the CA has changed. A deposed leader's version may be lower, and is ignored."""
        if self.certificate is not None and version > self.cluster_ca.version:
            self.certificate.renew_now()

    def note_cluster_ca(self, certificate: bytes) -> None:
        """Record when the masters' CA expires, unless this server has no use for it."""
        if self.uses_cluster_ca:
            self.expiries.add(CLUSTER_CA, [certificate], is_required=self.terms.require_authentication)

    def drop_expired_certificate(self) -> None:
        """If the signed certificate has expired, authenticate as at the start until a master signs a new one."""
        if self.certificate is not None and self.certificate.drop_if_expired():
            _log.warning("this server's certificate has expired; it will not be used for authentication until a "
                         "master signs a new one")
            self._present(self.certificate)

    def _present(self, certificate: OwnCertificate) -> None:
        self.terms.tls = certificate.tls
        self._credentials.set_server(self.terms.keytab, certificate.calling)

    def add_signing_keys(self, published: Iterable[pb.TokenSigningPublicKeyPB]) -> None:
        """Add TokenSigningPublicKeyPBs. Raises BadFormat."""
        if self.tokens is not None:
            self.tokens.add(published)
            # Under mutual TLS, no token is accepted.
            if self.tokens.latest >= 0 and not self.is_mutual:
                self.terms.check_token = self.tokens.user_of

    def fill_heartbeat(self, request: pb.TSHeartbeatRequestPB) -> None:
        """Ask for what is missing, in a TSHeartbeatRequestPB."""
        request.latest_tsk_seq_num = NO_KEYS_WANTED if self.tokens is None else self.tokens.latest
        if csr := self.request:
            request.csr_der = csr
        if self.tokens is not None:
            put_cluster_ca(request, pb.ClusterCaPB(version=self.cluster_ca.version))

    def take_heartbeat(self, response: pb.TSHeartbeatResponsePB) -> None:
        """Adopt the keys and the certificate in a TSHeartbeatResponsePB."""
        if (state := cluster_ca_of(response)) is not None:
            self.follow_cluster_ca(state.version)
        if response.tsks or response.signed_cert_der:
            with self.warning_once():
                self.add_signing_keys(response.tsks)
                if response.signed_cert_der:
                    self.certify(response.signed_cert_der, response.ca_cert_der, state)

    @contextmanager
    def warning_once(self) -> Iterator[None]:
        """Log an error once and go on, so that the server asks again.

        A certificate is not valid if this clock is wrong, and loading one needs file descriptors.
        """
        try:
            yield
        except (BadFormat, OSError) as error:
            if str(error) != self._trouble:
                _log.warning("cannot use a certificate or key from the master: %s", error)
            self._trouble = str(error)
