"""The flags that secure every server, and the options that they stand for. Pure."""
from dataclasses import fields
from typing import Any, Final

from kudu_servers.base.flags import Flag, Flags
from kudu_servers.security.options import LEVELS, SecurityOptions
from kudu_storage.errors import InvalidArgument
from kudu_storage.rpc.certificate_files import Tls

# Kudu's default. It is also what OpenSSL offers, and Python cannot change that.
TLS_13_CIPHERS: Final = "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256"
_DEFAULTS: Final = SecurityOptions()
# These would exclude no user if a client could claim any name.
_NEED_AUTHENTICATION: Final = ("keytab_file", "rpc_member_names", "superuser_acl", "user_acl", "authz_policy_file")


def _flag(name: str, text: str, **limits: Any) -> Flag:
    return Flag(name, getattr(_DEFAULTS, name), text, protects=True, **limits)


SECURITY_FLAGS: Final = (
    _flag("rpc_authentication",
          "Whether RPC connections must authenticate: disabled, optional or required. Only required rejects "
          "unauthenticated clients; it needs --keytab_file or --rpc_member_names. It is the default with one of those, "
          "an access list or a policy.", choices=LEVELS),
    _flag("rpc_encryption",
          "Whether RPC connections use TLS: disabled, optional or required. With required, peers without TLS are "
          "rejected.", choices=LEVELS),
    _flag("rpc_encrypt_loopback_connections",
          "Encrypt loopback RPC connections. By default they use TLS only for authentication."),
    _flag("rpc_tls_min_protocol",
          "Lowest TLS version for RPC connections: TLSv1.2 or TLSv1.3. Older versions are never used."),
    _flag("rpc_tls_excluded_protocols", "Comma-separated TLS versions not to use for RPC connections."),
    _flag("rpc_tls_ciphers", "TLSv1.2 ciphers for RPC connections, in OpenSSL's notation."),
    _flag("rpc_certificate_file",
          "PEM file with this server's certificate chain for RPC connections. Default: a certificate signed by the "
          "masters' CA."),
    _flag("rpc_private_key_file", "PEM file with the private key of --rpc_certificate_file."),
    _flag("rpc_ca_certificate_file", "PEM file with the certificate of the CA that issued --rpc_certificate_file."),
    _flag("rpc_member_names",
          "Comma-separated names in the servers' certificates, which may have wildcards. Turns on mutual TLS: every "
          "caller needs a certificate of --rpc_ca_certificate_file, and one with such a name is a superuser."),
    _flag("rpc_private_key_password_cmd",
          "Command that prints the password of --rpc_private_key_file. It is run without a shell.", sensitive=True),
    _flag("ipki_server_key_size",
          "Size in bits of the RSA key that this server generates for its certificate. A value below 2048 selects an "
          "elliptic-curve key (P-256) instead.", most=16384),
    Flag("rpc_trace_negotiation", False, "Log the steps and the outcome of every incoming connection's negotiation.",
         runtime=True),
    _flag("keytab_file", "Kerberos keytab with this server's credentials."),
    _flag("principal",
          "Kerberos principal of this server. _HOST is replaced by the machine's fully qualified domain name."),
    _flag("use_system_auth_to_local",
          "Map Kerberos principals to user names with the auth_to_local rules of krb5.conf."),
    _flag("allow_world_readable_credentials", "Accept a keytab or a private key file that is world-readable."),
    _flag("enable_jwt_token_auth",
          "Let clients authenticate with JSON Web Tokens (JWT). Requires --jwks_file_path or --jwks_url."),
    _flag("jwks_file_path", "File with the JSON Web Key Set (JWKS) that verifies clients' JWTs."),
    _flag("jwks_url", "URL of the JSON Web Key Set (JWKS) that verifies clients' JWTs, instead of --jwks_file_path."),
    _flag("jwks_update_frequency_s", "Seconds after which the cached JSON Web Key Set (JWKS) is reloaded.", least=1),
    Flag("jwks_verify_server_certificate", True,
         lacking="fetching the JWKS without verifying the server's certificate"),
    Flag("rpc_tls_ciphersuites", TLS_13_CIPHERS, lacking="configurable TLSv1.3 cipher suites"),
)


def security_options(flags: Flags) -> SecurityOptions:
    """Set the flags that others imply, and return the options. Raises InvalidArgument."""
    causes = [name for name in _NEED_AUTHENTICATION if flags.given.get(name, "") not in ("", "*")]
    if causes and "rpc_authentication" not in flags.given:
        if not (flags["keytab_file"] or flags["rpc_member_names"]):
            raise InvalidArgument(f"--{causes[0]} would exclude no user, because this server cannot authenticate users",
                                  advice="Kerberos (--keytab_file) or mutual TLS (--rpc_member_names); or "
                                         "--rpc_authentication=optional, which lets clients claim any user name")
        flags.imply("rpc_authentication", "required")
    return SecurityOptions(**{each.name: flags[each.name] for each in fields(SecurityOptions)
                              if each.name in flags.known})


def mutual_tls_flags(tls: Tls) -> dict[str, object]:
    """Return the flags with which a server requires mutual TLS with these files. Raises InvalidArgument."""
    given = tls.arguments
    if any("," in name for name in given["members"]):
        raise InvalidArgument(f"the name of a cluster's member must not contain a comma: {given['members']}",
                              advice="a list of names, or the wildcard ? in place of the comma")
    return {"rpc_authentication": "required", "rpc_certificate_file": given["certificate"],
            "rpc_private_key_file": given["key"], "rpc_ca_certificate_file": given["ca"],
            "rpc_member_names": ",".join(given["members"]),
            "allow_world_readable_credentials": True}       # Tls accepts such a key, as Kubernetes mounts it.


def mentions_tls(flags: Flags) -> bool:
    """Whether a flag about TLS was given, even with its default value."""
    return any(name.startswith(("rpc_encryption", "rpc_tls_")) for name in flags.given)
