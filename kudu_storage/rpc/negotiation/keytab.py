"""A server's Kerberos keys, with which it decrypts clients' tickets and obtains its own. All functions may block.

- The process's environment and ticket cache are not modified, so servers and clients can share a process.
- There is no replay cache: a client must sign a fresh nonce before it may send RPCs.
- A principal of another realm maps to a plain user name only by a rule in krb5.conf. Otherwise kudu/x@OTHER, of any
  realm that ours trusts, would be the service user.
"""
import ctypes
import os
import re
from contextlib import ExitStack
from typing import Any, Final

from kudu_storage.errors import AuthenticationRefused, KerberosUnavailable

_MINOR: Final = re.compile(r"Minor \(\d+\): (.+)", re.DOTALL)
_FIRST_PART: Final = re.compile(r"(?:\\.|[^/@\\])*")
_REALM: Final = re.compile(r"(?:\\.|[^@\\])*@")
_NO_RULE: Final = (-1765328208, -1765328135)        # KRB5_LNAME_NOTRANS, KRB5_PLUGIN_NO_HANDLE
_NAME_BYTES_MAX: Final = 1024


class Keytab:
    """Logs in at once, or raises KerberosUnavailable. With `auth_to_local`, the rules in krb5.conf map principals to
    users.
    """

    def __init__(self, path: str, principal: str, *, auth_to_local: bool = True) -> None:
        gssapi = kerberos_package()
        self._auth_to_local = auth_to_local
        self._store = {"client_keytab": f"FILE:{path}", "ccache": f"MEMORY:{os.urandom(16).hex()}"}
        self.service = _first_part(principal)
        try:
            self._name = gssapi.Name(principal, gssapi.NameType.kerberos_principal)
            self.principal = str(self.ticket().name).rstrip("\0")
            self.keys = gssapi.Credentials(
                usage="accept", name=gssapi.Name(self.service, gssapi.NameType.hostbased_service),
                mechs=[gssapi.MechType.kerberos], store={"keytab": f"FILE:{path}", "rcache": "none:"})
        except gssapi.exceptions.GSSError as error:
            raise KerberosUnavailable(f"cannot log in as {principal}: {kerberos_text(error)}", path=path,
                                      advice="check that `klist -k` lists the principal and that the KDC is "
                                      "reachable") from None
        self.user = self.user_of(self.principal)

    def ticket(self, mechanism_oid: str = "") -> Any:
        """Return the gssapi.Credentials for outbound RPCs. Kerberos renews the ticket after half of its lifetime."""
        gssapi = kerberos_package()
        mechanism = gssapi.OID.from_int_seq(mechanism_oid) if mechanism_oid else gssapi.MechType.kerberos
        return gssapi.Credentials(usage="initiate", name=self._name, mechs=[mechanism], store=self._store)

    def user_of(self, principal: str) -> str:
        """Return the principal's user name for ACLs. Raises AuthenticationRefused."""
        if principal.startswith("WELLKNOWN/ANONYMOUS@"):
            raise AuthenticationRefused("anonymous Kerberos tickets are not accepted")
        by_rule = _local_name(principal) if self._auth_to_local else None
        if by_rule is not None:
            return by_rule
        is_ours = _REALM.sub("", principal, count=1) == _REALM.sub("", self.principal, count=1)
        return _first_part(principal) if is_ours else principal


def _first_part(principal: str) -> str:
    return str(_FIRST_PART.findall(principal)[0])


def _local_name(principal: str) -> str | None:
    """Map a principal to a local user, or None if no rule applies. gssapi lacks this, so libkrb5 is called."""
    krb5 = ctypes.CDLL(kerberos_package().raw.names.__file__)
    context, parsed, name = ctypes.c_void_p(), ctypes.c_void_p(), ctypes.create_string_buffer(_NAME_BYTES_MAX)

    def check(code: int) -> None:
        if code:
            raise AuthenticationRefused(f"could not map the principal {principal} to a user: Kerberos error {code}")

    with ExitStack() as made:
        check(krb5.krb5_init_context(ctypes.byref(context)))
        made.callback(krb5.krb5_free_context, context)
        check(krb5.krb5_parse_name(context, principal.encode(), ctypes.byref(parsed)))
        made.callback(krb5.krb5_free_principal, context, parsed)
        code = krb5.krb5_aname_to_localname(context, parsed, len(name), name)
    if code in _NO_RULE:
        return None
    check(code)
    return name.value.decode(errors="backslashreplace")


def kerberos_package() -> Any:
    """Import and return gssapi. Raises KerberosUnavailable."""
    try:
        import gssapi
    except ImportError as error:
        raise KerberosUnavailable(f"the server requires Kerberos, which needs the package gssapi: {error}",
                                  advice="pip install 'kudu-storage[kerberos]'") from None
    return gssapi


def kerberos_text(error: Any) -> str:
    """Return a Kerberos error's specific message, without the generic text and the codes around it."""
    found = _MINOR.search(str(error))
    return found[1] if found else str(error)
