"""The web server's certificate, which is reloaded when its files change.

The listening socket keeps the first TLS context, whose callback switches each handshake to the latest one. No context
is modified once it is in use: OpenSSL does not allow that, and a failed load would leave it without a key.
"""
import contextlib
import os
import ssl
import time
from typing import Final, NamedTuple

from kudu_servers.base.flags import Flags
from kudu_servers.base.reloading import Reloader
from kudu_servers.security.expiries import Expiries
from kudu_servers.security.secrets import read_file, read_pem
from kudu_storage.errors import BadFrame, InvalidArgument
from kudu_storage.rpc.negotiation.certificates import Validity, certificates_of, validity_of
from kudu_storage.rpc.negotiation.tls import try_handshake

_CERTIFICATE: Final = "webserver_certificate_file"
_KEY: Final = "webserver_private_key_file"


class _Loaded(NamedTuple):
    context: ssl.SSLContext
    chain: list[bytes]      # in DER; empty if only OpenSSL reads the file's format


class WebCertificate:
    def __init__(self, flags: Flags, expiries: Expiries) -> None:
        self._flags, self._expiries = flags, expiries
        self._is_serving = False

    async def watch(self, reloader: Reloader) -> ssl.SSLContext:
        """Load the files, and return the context for the listening socket. Raises InvalidArgument."""
        def switch(connection: ssl.SSLObject | ssl.SSLSocket, *_: object) -> None:
            connection.context = watch.value.context

        watch = await reloader.watch(_CERTIFICATE, [self._flags[_CERTIFICATE], self._flags[_KEY]], self._load,
                                     self._note_expiry)
        self._is_serving = True
        watch.value.context.sni_callback = switch       # OpenSSL also calls it if the client names no server
        return watch.value.context

    def _load(self) -> _Loaded:
        path, context, chain = self._flags[_CERTIFICATE], _tls_context(self._flags), {}
        with contextlib.suppress(InvalidArgument, BadFrame):
            chain = {der: validity_of(der) for der in certificates_of(read_file(_CERTIFICATE, path))}
        # An unusable certificate must not replace a working one, but is no reason to keep a server from starting.
        if self._is_serving:
            _check_usable(path, context, next(iter(chain.values()), None))
        return _Loaded(context, list(chain))

    def _note_expiry(self, loaded: _Loaded) -> None:
        if loaded.chain:
            self._expiries.add(_CERTIFICATE, loaded.chain, is_required=False)
        else:
            self._expiries.remove(_CERTIFICATE)


def _check_usable(path: str, context: ssl.SSLContext, validity: Validity | None) -> None:
    if validity and validity.expires_at <= time.time():
        raise InvalidArgument(f"the certificate in --{_CERTIFICATE} has expired", path=path)
    if validity and validity.starts_at > time.time():
        raise InvalidArgument(f"the certificate in --{_CERTIFICATE} is not yet valid", path=path)
    try:
        try_handshake(context, None)
    except ssl.SSLError as error:
        raise InvalidArgument(f"a TLS handshake fails with the certificate in --{_CERTIFICATE}: {error}",
                              path=path) from None


def _tls_context(flags: Flags) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    only_newest = flags["webserver_tls_min_protocol"] == "tlsv1.3"
    context.minimum_version = ssl.TLSVersion.TLSv1_3 if only_newest else ssl.TLSVersion.TLSv1_2
    try:
        if flags["webserver_tls_ciphers"]:
            context.set_ciphers(flags["webserver_tls_ciphers"])
        # Without any password OpenSSL would ask the terminal for one.
        context.load_cert_chain(flags[_CERTIFICATE], flags[_KEY], password="")
    except OSError as error:
        for flag in (_CERTIFICATE, _KEY):
            if os.path.isfile(flags[flag]):
                read_pem(flag, flags[flag])     # it may raise a more specific error
        raise InvalidArgument(f"cannot set up HTTPS for the web server: {error}", path=flags[_CERTIFICATE],
                              advice="a certificate and its unencrypted key as PEM files, and --webserver_tls_ciphers "
                                     "that OpenSSL knows") from error
    return context
