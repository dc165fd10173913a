"""The cluster's certificate authority (CA) and token signing keys, stored in the catalog in Kudu's format.

- A key signs only after it was read back from the catalog, so every later leader honours its signatures.
- Only refresh() accesses the catalog, and it is cancelled when the master's role changes. So a former leader never
  overwrites its successor's keys.
- A token is issued only over a confidential connection. A caller that authenticated with a token or a JWT gets neither
  a token nor a certificate, since either would outlive what it presented.
- A master without keys of its own does none of this until a caller needs it (keyring.py).
- Callers wait for the renewal of an expired CA. A client keeps the CA that came with its token, and would trust no
  server.
Runs on the event loop; an executor generates and loads private keys.
"""
import logging
import ssl
import time
from collections.abc import Callable
from typing import Any, Final

from consensus.transport.codes import AppStatus
from kudu_servers.base.flags import Flags
from kudu_servers.master.leader.signal import Signal
from kudu_servers.master.rules.flags import AUTHZ_TOKENS
from kudu_servers.master.rules.refusals import MasterRefusal
from kudu_servers.master.state.sys_catalog import Change, Entry, SysCatalog, entry_class
from kudu_servers.security.ca_wire import cluster_ca_of, put_cluster_ca
from kudu_servers.security.keyring import NO_KEYS_WANTED, Keyring
from kudu_servers.security.secrets import password_from
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.protos import pb
from kudu_storage.errors import AuthenticationRefused, BadFormat
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.services import CallRefused, Peer, Request
lazy from kudu_servers.security.ca_entry import CaEntry
lazy from kudu_servers.security.certificates import CertificateAuthority
lazy from kudu_servers.security.tokens import Rotation, SigningKey

_CA_ID: Final = b"root-ca-info"
_PASSWORD_FLAGS: Final = ("ipki_private_key_password_cmd", "tsk_private_key_password_cmd")
_TOKEN_FLAGS: Final = ("authn_token_validity_seconds", "authz_token_validity_seconds", "tsk_rotation_seconds")
_BEARER_CREDENTIALS: Final = ("token", "jwt")       # values of Identity.authentication
_WAIT_S: Final = 3.0        # how long a caller waits for keys that are being generated
_PAGE_WAIT_S: Final = 9.0   # A page's reader does not retry as a client does, so it waits nearly as long as a page may.
_log = logging.getLogger(__name__)


class ClusterKeys:
    """One master's CA and signing keys. It issues nothing if the keyring cannot generate keys."""

    def __init__(self, flags: Flags, keyring: Keyring) -> None:
        self._flags, self._keyring = flags, keyring
        self._authority: CaEntry | None = None
        self._requested = pb.RotateCaRequestPB()        # for the next refresh
        self._keys: dict[int, SigningKey] = {}
        self._loaded_index: int | None = None       # the catalog's applied index when the keys were read
        self._is_asked = False
        self._changed = Signal()

    def open(self) -> None:
        """Check the flags and run the password commands. Blocks. Raises InvalidArgument or Unsupported."""
        flags = self._flags
        self._ca_password, self._key_password = (password_from(name, flags[name]) for name in _PASSWORD_FLAGS)
        for name in (*_PASSWORD_FLAGS, *_TOKEN_FLAGS):
            if flags[name] != flags.known[name].default:
                self._keyring.make_keys()

    # -- in the catalog ------------------------------------------------------------------------------------------------
    async def refresh(self, catalog: SysCatalog, leads: bool) -> None:
        """Load the keys, and on the leader generate those that are due. Raises MasterRefusal or BadFormat.

        This runs before a new leader serves requests, and periodically on every master.
        """
        keyring, is_asked, self._is_asked = self._keyring, self._is_asked, False
        requested, self._requested = self._requested, pb.RotateCaRequestPB()
        if is_asked:
            await in_thread(keyring.make_keys)
        if keyring.tokens is None:
            return
        authn_s, authz_s, rotation_s = (self._flags[name] for name in _TOKEN_FLAGS)
        self._rotation = Rotation(rotation_s, max(authn_s, authz_s))
        await self._load(catalog)
        is_change_due = self._authority is None or self._rotation.needs_key(self._expiries, int(time.time()))
        if leads and is_change_due and (changes := await in_thread(self._changes_due)):
            await catalog.write(changes)
            await self._load(catalog)
        if leads and self._authority is not None:
            await self._change_ca(catalog, self._authority, requested)
        self._changed.notify()

    async def _change_ca(self, catalog: SysCatalog, ca: CaEntry, requested: pb.RotateCaRequestPB) -> None:
        """Renew the CA if that is due, or else take the requested step of a rotation."""
        life_s, now = self._flags["ipki_ca_cert_expiration_seconds"], time.time()
        if ca.needs_renewal(life_s, now):
            entry, done = await in_thread(ca.renewed, life_s), "renewed the certificate"
        elif not _applies(requested, ca.state):
            return
        elif requested.step == requested.START:
            entry = await in_thread(ca.rotated, life_s, self._flags["ipki_ca_key_size"], now)
            done = "started a rotation"
        else:
            entry, done = ca.finished(), "finished the rotation"
        await catalog.write([(Entry.CERT_AUTHORITY, _CA_ID, entry)])
        _log.info("%s of the cluster's CA", done)
        await self._load(catalog)

    async def rest(self, seconds: float) -> None:
        """Wait between two refreshes. Returns early if a caller is waiting for keys."""
        await self._changed.until(lambda: self._is_asked, seconds)

    async def _read(self, catalog: SysCatalog) -> None:
        authority, keys = self._authority, {}
        stored = (await catalog.read(Entry.CERT_AUTHORITY)).get(_CA_ID)
        if stored is not None and (authority is None or authority.stored != stored.SerializeToString()):
            authority = await in_thread(CaEntry, stored.SerializeToString(), self._ca_password)
            self._keyring.note_cluster_ca(stored.certificate)
        for entry in (await catalog.read(Entry.TSK)).values():
            number = entry.tsk.key_seq_num
            keys[number] = self._keys.get(number) or await in_thread(SigningKey, entry.tsk, self._key_password)
        self._authority, self._keys = authority, keys
        self._keyring.add_signing_keys(key.published for key in keys.values())

    async def _load(self, catalog: SysCatalog) -> None:
        """Read the keys if the catalog has changed, and renew this master's own certificate if that is due."""
        if (index := catalog.tablet.rows.applied_index) != self._loaded_index:
            await self._read(catalog)
            self._loaded_index = index
        ca, keyring = self._authority, self._keyring
        keyring.drop_expired_certificate()
        if ca is None or ca.has_expired(time.time()):       # the leader is about to generate or renew it
            return
        keyring.follow_cluster_ca(ca.state.version)
        if keyring.request:
            with keyring.warning_once():
                life_s = self._flags["ipki_server_cert_expiration_seconds"]
                keyring.certify(ca.authority.sign(keyring.request, keyring.identity, life_s), ca.trusted, ca.state)

    def _changes_due(self) -> list[Change]:
        """Generate the CA and the token signing key that are due, and return the catalog changes.

        Expired keys are deleted only when a new one is added, so that no key number is reused.
        """
        flags, now, expiries = self._flags, int(time.time()), self._expiries
        changes: list[Change] = []
        if self._authority is None:
            made = CertificateAuthority.new(flags["ipki_ca_cert_expiration_seconds"], flags["ipki_ca_key_size"],
                                            self._ca_password)
            changes.append((Entry.CERT_AUTHORITY, _CA_ID, entry_class(Entry.CERT_AUTHORITY)(
                private_key=made.private_key, certificate=made.certificate)))
            _log.info("generated a new certificate authority (CA) for the cluster")
        if self._rotation.needs_key(expiries, now):
            key = SigningKey.new(max(expiries, default=-1) + 1, self._rotation.expiry_of_new(now),
                                 flags["tsk_num_rsa_bits"], self._key_password)
            changes.append((Entry.TSK, _entry_id(key.number), entry_class(Entry.TSK)(tsk=key.stored)))
            changes += [(Entry.TSK, _entry_id(number), None) for number, end in expiries.items() if end < now]
            _log.info("generated token signing key (TSK) %d", key.number)
        return changes

    @property
    def _expiries(self) -> dict[int, int]:
        return {number: key.expires for number, key in self._keys.items()}

    def _signer(self) -> SigningKey | None:
        # A client would keep the expired CA, and trust no server.
        if self._authority is not None and self._authority.has_expired(time.time()):
            return None
        number = self._rotation.signer(self._expiries, int(time.time())) if self._keys else None
        return None if number is None else self._keys[number]

    async def _until_ready(self, wait_s: float) -> None:
        """Wait a limited time for a token signing key, if this master has none yet."""
        if self._signer() is None:
            self._is_asked = True
            self._changed.notify()
            await self._changed.until(self._signer, wait_s)

    # -- for callers ---------------------------------------------------------------------------------------------------
    async def ca_pem(self) -> str:
        """Return the CA's certificate, followed during a rotation by the previous one, or "" if there is none yet."""
        await self._until_ready(_PAGE_WAIT_S)
        return "" if self._authority is None else "".join(map(ssl.DER_cert_to_PEM_cert, self._authority.trusted))

    async def rotate_ca(self, request: pb.RotateCaRequestPB) -> pb.ClusterCaPB:
        """Have refresh() take a step of a rotation, and return the CA's state after it. Raises MasterRefusal."""
        def outcome() -> pb.ClusterCaPB | None:
            ca = self._authority
            return None if ca is None or _applies(request, ca.state) else ca.state

        if outcome() is None:
            self._requested, self._is_asked = request, True
            self._changed.notify()
            await self._changed.until(outcome, _WAIT_S)
        if (state := outcome()) is None:
            raise MasterRefusal("the cluster's CA is still being generated or stored", AppStatus.SERVICE_UNAVAILABLE)
        return state

    async def fill(self, method: str, message: Any, response: Any, request: Request,
                   privilege_of: Callable[[str, pb.GetTableSchemaResponsePB], pb.TablePrivilegePB]) -> None:
        """Add keys and tokens to a response to ConnectToMaster, GetTableSchema or TSHeartbeat. Raises CallRefused."""
        insists = AUTHZ_TOKENS in request.required_flags
        if not (self._keyring.tokens is not None or insists or (method == "TSHeartbeat" and _wants_keys(message))):
            return
        await self._until_ready(_WAIT_S)
        authority, signer, peer = self._authority, self._signer(), request.peer
        if authority is None or signer is None:
            if insists:
                raise CallRefused("Service unavailable: no token signing key yet", code=RpcCode.ERROR_SERVER_TOO_BUSY)
        elif method == "TSHeartbeat":
            self._fill_heartbeat(authority, message, response, peer)
        elif method == "GetTableSchema":
            response.authz_token.CopyFrom(signer.sign(self._expiry("authz"), authz={
                "username": peer.user, "table_privilege": privilege_of(peer.user, response)}))
        elif not self._keyring.is_mutual:       # Under mutual TLS, a master issues no token.
            own = self._keyring.certificate
            response.ca_cert_der.extend([*authority.trusted, *(own.external_cas if own else ())])
            if peer.is_confidential and peer.identity.authentication not in _BEARER_CREDENTIALS:
                response.authn_token.CopyFrom(signer.sign(self._expiry("authn"), authn={"username": peer.user}))

    def _expiry(self, kind: str) -> int:
        return int(time.time() + self._flags[f"{kind}_token_validity_seconds"])

    def _fill_heartbeat(self, ca: CaEntry, message: pb.TSHeartbeatRequestPB,
                        response: pb.TSHeartbeatResponsePB, peer: Peer) -> None:
        now = time.time()
        if message.HasField("csr_der") and not ca.has_expired(now):
            if peer.identity.authentication in _BEARER_CREDENTIALS:
                raise CallRefused("Not authorized: a client that authenticated with a token cannot request a "
                                  "certificate")
            try:
                response.signed_cert_der = ca.authority.sign(message.csr_der, peer.identity,
                                                             self._flags["ipki_server_cert_expiration_seconds"])
            except (AuthenticationRefused, BadFormat) as error:
                raise CallRefused(f"Not authorized: invalid CSR: {error}") from None
            _log.info("signed a certificate for user %r at %s", peer.user, peer.peer_text)
        if (adopted := cluster_ca_of(message)) is None:
            # Kudu's servers never ask for a second certificate, but trust the CAs in any response.
            has_changed = ca.state.version > 0 and self._keyring.uses_cluster_ca
            if response.signed_cert_der or (has_changed and _wants_keys(message)):
                response.ca_cert_der.extend(ca.trusted_by_kudu(now))
        elif response.signed_cert_der:
            response.ca_cert_der.extend(ca.trusted)
            put_cluster_ca(response, ca.state)
        elif adopted.version < ca.state.version:
            put_cluster_ca(response, pb.ClusterCaPB(version=ca.state.version))
        if _wants_keys(message):
            response.tsks.extend(key.published for number, key in self._keys.items()
                                 if number > message.latest_tsk_seq_num)


def _applies(request: pb.RotateCaRequestPB, state: pb.ClusterCaPB) -> bool:
    """Whether a request asks for the step that follows this state."""
    next_step = request.FINISH if state.previous_certificate else request.START
    return (request.step, request.version) == (next_step, state.version)


def _wants_keys(heartbeat: pb.TSHeartbeatRequestPB) -> bool:
    return bool(heartbeat.HasField("latest_tsk_seq_num") and heartbeat.latest_tsk_seq_num != NO_KEYS_WANTED)


def _entry_id(number: int) -> bytes:
    """Encode a key's number as its entry id, in the key encoding of an INT64 column."""
    return (number + (1 << 63)).to_bytes(8, "big")
