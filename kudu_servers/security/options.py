"""How a server is secured. Fields are named as Kudu's flags. Pure."""
import ssl
from dataclasses import dataclass, field
from typing import Final

from kudu_storage.errors import InvalidArgument

LEVELS: Final = ("disabled", "optional", "required")
_TLS_VERSIONS: Final = ("tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3")


@dataclass(frozen=True, slots=True)
class SecurityOptions:
    """Raises InvalidArgument for flags that contradict each other."""

    rpc_authentication: str = "optional"
    rpc_encryption: str = "optional"
    rpc_encrypt_loopback_connections: bool = False
    rpc_tls_min_protocol: str = "TLSv1.2"
    rpc_tls_excluded_protocols: str = ""
    rpc_tls_ciphers: str = "ECDHE+AESGCM:ECDHE+CHACHA20"
    rpc_certificate_file: str = ""
    rpc_private_key_file: str = ""
    rpc_ca_certificate_file: str = ""
    rpc_member_names: str = ""
    rpc_private_key_password_cmd: str = field(default="", repr=False)
    ipki_server_key_size: int = 0
    keytab_file: str = ""
    principal: str = "kudu/_HOST"
    use_system_auth_to_local: bool = True
    allow_world_readable_credentials: bool = False
    enable_jwt_token_auth: bool = False
    jwks_file_path: str = ""
    jwks_url: str = ""
    jwks_update_frequency_s: int = 60
    tserver_enforce_access_control: bool = False

    def __post_init__(self) -> None:
        if not {self.rpc_authentication, self.rpc_encryption} <= set(LEVELS):
            raise InvalidArgument(f"--rpc_authentication and --rpc_encryption take one of {', '.join(LEVELS)}")
        files = (self.rpc_certificate_file, self.rpc_private_key_file, self.rpc_ca_certificate_file)
        if any(files) and not all(files):
            raise InvalidArgument("--rpc_certificate_file, --rpc_private_key_file and --rpc_ca_certificate_file must "
                                  "be set together")
        if self.rpc_member_names:
            self._check_mutual_tls()
        elif self.rpc_authentication == "required" and not self.keytab_file:
            raise InvalidArgument("--rpc_authentication=required needs Kerberos, with which servers first authenticate "
                                  "to a master, or mutual TLS",
                                  advice="--keytab_file=FILE --principal=kudu/_HOST, or --rpc_member_names=NAMES")
        if self.rpc_authentication == "disabled" and (self.keytab_file or self.enable_jwt_token_auth):
            raise InvalidArgument("--rpc_authentication=disabled cannot be combined with --keytab_file or "
                                  "--enable_jwt_token_auth")
        if self.rpc_encryption == "disabled" and self._tls_demands:
            raise InvalidArgument(f"--rpc_encryption=disabled cannot be combined with --{self._tls_demands[0]}")
        if self.enable_jwt_token_auth and bool(self.jwks_file_path) == bool(self.jwks_url):
            raise InvalidArgument("--enable_jwt_token_auth needs either --jwks_file_path or --jwks_url")
        if self.jwks_url and not self.jwks_url.startswith(("https://", "http://")):
            raise InvalidArgument("--jwks_url must begin with https:// or http://")
        if not self.tls_versions:
            raise InvalidArgument("--rpc_tls_min_protocol and --rpc_tls_excluded_protocols leave neither TLSv1.2 nor "
                                  "TLSv1.3")

    def _check_mutual_tls(self) -> None:
        if not self.rpc_certificate_file or self.rpc_authentication != "required":
            raise InvalidArgument("--rpc_member_names needs --rpc_authentication=required, --rpc_certificate_file, "
                                  "--rpc_private_key_file and --rpc_ca_certificate_file")
        for name in ("keytab_file", "enable_jwt_token_auth", "rpc_private_key_password_cmd"):
            if getattr(self, name):
                raise InvalidArgument(f"--rpc_member_names cannot be combined with --{name}")

    @property
    def member_names(self) -> list[str]:
        return [name.strip() for name in self.rpc_member_names.split(",")]

    @property
    def _tls_demands(self) -> list[str]:
        names = ("keytab_file", "rpc_certificate_file", "rpc_encrypt_loopback_connections", "enable_jwt_token_auth")
        return [name for name in names if getattr(self, name)]

    @property
    def demands(self) -> list[str]:
        """The flags that a server without keys could not honour."""
        for_tls = [*(["rpc_encryption=required"] if self.rpc_encryption == "required" else []), *self._tls_demands]
        return [*([] if self.rpc_member_names else for_tls),
                *(["tserver_enforce_access_control"] if self.tserver_enforce_access_control else [])]

    @property
    def tls_versions(self) -> list[str]:
        """Names in ssl.TLSVersion, the oldest first. None is older than 1.2, whatever the flags allow."""
        least = self.rpc_tls_min_protocol.lower()
        excluded = self.rpc_tls_excluded_protocols.lower().replace(",", " ").split()
        if not {least, *excluded} <= set(_TLS_VERSIONS):
            raise InvalidArgument("--rpc_tls_min_protocol and --rpc_tls_excluded_protocols take TLSv1 to TLSv1.3")
        return [f"TLSv1_{name[-1]}" for name in _TLS_VERSIONS[2:] if name >= least and name not in excluded]

    def restrict(self, context: ssl.SSLContext) -> None:
        """Apply the flags for TLS versions and ciphers. Raises ssl.SSLError."""
        versions = self.tls_versions
        context.minimum_version, context.maximum_version = ssl.TLSVersion[versions[0]], ssl.TLSVersion[versions[-1]]
        context.set_ciphers(self.rpc_tls_ciphers)
