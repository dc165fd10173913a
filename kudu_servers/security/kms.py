"""Kudu's `ranger-kms` key provider: a client of the Hadoop KMS protocol, which Apache Ranger's KMS speaks. It blocks.

It follows no redirects and uses no proxy, because a response holds the server key.
"""
import base64
import contextlib
import json
from collections.abc import Callable, Sequence
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any, Final
from urllib.parse import SplitResult, quote, urlsplit

from kudu_storage.common.limits import KIB
from kudu_storage.errors import InvalidArgument, KerberosUnavailable, MissingKey
from kudu_storage.fs.files.key_providers import CLUSTER_KEY_VERSION, DEFAULT_VERSION, WrappedKey
from kudu_storage.fs.files.key_text import from_base64
from kudu_storage.rpc.negotiation.keytab import Keytab, kerberos_package, kerberos_text

_TIMEOUT_S: Final = 30
_RESPONSE_BYTES_MAX: Final = 64 * KIB
_SPNEGO: Final = "1.3.6.1.5.5.2"


class KmsProvider:
    """Implements KeyProvider. It tries the URLs in order, and raises MissingKey if all fail.

    If the KMS asks for Kerberos, it uses `keytab`, or else the user's ticket cache.
    """

    def __init__(self, urls: Sequence[str], key_name: str, keytab: Keytab | None = None) -> None:
        self._urls = [_parse_url(url) for url in urls]
        self._key_name, self._keytab = key_name, keytab

    def generate(self) -> WrappedKey:
        path = f"/v1/key/{quote(self._key_name, safe='')}/_eek?eek_op=generate&num_keys=1"
        return self._call("generate", path, None, lambda keys: WrappedKey(
            _decode_key(keys[0]["encryptedKeyVersion"]["material"]), from_base64(keys[0]["iv"]),
            str(keys[0]["versionName"])))

    def unwrap(self, wrapped: WrappedKey) -> bytes | None:
        if wrapped.version in (CLUSTER_KEY_VERSION, DEFAULT_VERSION):
            return None
        path = f"/v1/keyversion/{quote(wrapped.version, safe='@', errors='replace')}/_eek?eek_op=decrypt"
        body = json.dumps({"name": self._key_name, "iv": _encode(wrapped.iv), "material": _encode(wrapped.material)})
        return self._call("decrypt", path, body, lambda key: _decode_key(key["material"]))

    def _call[T](self, action: str, path: str, body: str | None, parse: Callable[[Any], T]) -> T:
        failures = []
        for url in self._urls:
            try:
                return parse(json.loads(self._request(url, path, body)))
            except (OSError, HTTPException, KerberosUnavailable) as error:
                failures.append(f"{url.geturl()}: {error!s:.300}")
            except (ValueError, LookupError, TypeError, RecursionError):
                failures.append(f"{url.geturl()}: the response does not hold a key")
        raise MissingKey(f"the KMS did not {action} the server key ({'; '.join(failures)})",
                         advice="check --ranger_kms_url and --encryption_cluster_key_name")

    def _request(self, url: SplitResult, path: str, body: str | None, ticket: str | None = None) -> bytes:
        headers = {"Content-Type": "application/json", **({"Authorization": f"Negotiate {ticket}"} if ticket else {})}
        connect = HTTPSConnection if url.scheme == "https" else HTTPConnection
        with contextlib.closing(connect(url.netloc, timeout=_TIMEOUT_S)) as connection:
            connection.request("GET" if body is None else "POST", url.path + path, body, headers)
            with connection.getresponse() as response:
                if response.status == HTTPStatus.OK:
                    return response.read(_RESPONSE_BYTES_MAX)
        if ticket is None and "negotiate" in response.getheader("WWW-Authenticate", "").lower():
            return self._request(url, path, body, self._ticket_for(url))
        raise HTTPException(f"HTTP status {response.status}")

    def _ticket_for(self, url: SplitResult) -> str:
        gssapi = kerberos_package()
        try:
            context = gssapi.SecurityContext(
                name=gssapi.Name(f"HTTP@{url.hostname}", gssapi.NameType.hostbased_service), usage="initiate",
                mech=gssapi.OID.from_int_seq(_SPNEGO), creds=self._keytab and self._keytab.ticket(_SPNEGO))
            return base64.b64encode(context.step()).decode()
        except gssapi.exceptions.GSSError as error:
            raise KerberosUnavailable(f"cannot get a Kerberos ticket for the KMS: {kerberos_text(error)}") from None


def _parse_url(text: str) -> SplitResult:
    """As in Kudu, the scheme may be left out."""
    with contextlib.suppress(ValueError):
        url = urlsplit((text if "://" in text else f"http://{text}").rstrip("/"))
        if url.scheme in ("http", "https") and url.hostname and url.port != 0 and not (url.username or url.query):
            return url
    raise InvalidArgument("--ranger_kms_url must list URLs of the form https://HOST:PORT/PATH")


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def _decode_key(text: str) -> bytes:
    if len(key := from_base64(text)) < 16:
        raise ValueError("too short for a key")
    return key
