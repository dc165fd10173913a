"""For tests of secured servers: a CA and a signing key that are made once, a Kerberos realm, and calls as a user."""
import asyncio
import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from support.real_kudu import oracle

from kudu_servers.local.kdc import MiniKdc
from kudu_servers.security.certificates import CertificateAuthority
from kudu_servers.security.keyring import Keyring
from kudu_servers.security.options import SecurityOptions
from kudu_servers.security.tokens import SigningKey
from kudu_storage.errors import NotFound
from kudu_storage.rpc import (
    ConnectionOptions,
    Credentials,
    Method,
    Server,
    ServerOptions,
    Service,
    ServiceRegistry,
    connect,
)

DAY = 86_400
SERVICE = "kudu/127.0.0.1"


@cache
def authority(name: str = "ours") -> CertificateAuthority:
    return CertificateAuthority.new(DAY)


@cache
def signing_key() -> SigningKey:
    return SigningKey.new(3, int(time.time()) + DAY)


def token(life_s: int = 3600, **fields: Any) -> Any:
    return signing_key().sign(int(time.time()) + life_s, **fields)


def showing(signed: Any) -> Credentials:
    return Credentials(authn_token=signed, ca_certificates=[authority().certificate])


def opened(**flags: Any) -> Keyring:
    keyring = Keyring(SecurityOptions(**flags))
    keyring.open()
    return keyring


def introduced(**flags: Any) -> Keyring:
    """As after a first heartbeat."""
    keyring = opened(**flags)
    if keyring.request:
        keyring.certify(authority().sign(keyring.request, keyring.identity, DAY), [authority().certificate])
    keyring.add_signing_keys([signing_key().published])
    return keyring


def visit(keyring: Keyring, options: ConnectionOptions | None = None, **server_options: Any) -> tuple[Any, Any]:
    """One large call to a server with this keyring. Gives who the server took the caller for, and what was agreed."""
    seen = []

    def echo(request: Any) -> bytes:
        seen.append(request.peer.identity)
        return bytes(request.message)

    async def run() -> Any:
        server = Server(ServiceRegistry([Service("test", {"Echo": echo})]),
                        ServerOptions(terms=keyring.terms, negotiation_s=60, **server_options))
        try:
            connection = await connect(*await server.start(), options)
            try:
                data = bytes(range(256)) * 2000
                assert (await connection.call(Method("test", "Echo"), data, timeout_s=60)).message == data
                return seen.pop(), connection.agreed
            finally:
                await connection.close()
        finally:
            await server.stop(0)
            assert not seen, "a call was served on a connection that failed"

    return asyncio.run(run())


class Realm:
    """A KDC, the servers' keytab, and users who are made when they first log in."""

    def __init__(self, kdc: MiniKdc) -> None:
        self.kdc = kdc
        self.servers = kdc.create_keytab(SERVICE)
        self.keytab = cache(kdc.create_keytab)

    def log_in(self, lifetime: str = "1h", user: str = "alice") -> None:
        self.keytab(user)
        self.kdc.kinit(user, lifetime)


def kerberos_home() -> str:
    """The value for KRB5_DIR: the given one, or the directory in which `.ci/fetch-kerberos` installs MIT Kerberos."""
    return os.environ.get("KRB5_DIR") or str(oracle.cache_dir().with_name("kerberos"))


@contextmanager
def running_realm(directory: Path) -> Iterator[Realm]:
    """This process and its children belong to it meanwhile."""
    pytest.importorskip("gssapi", reason="needs the package gssapi; run .ci/fetch-kerberos")
    directory.mkdir(parents=True, exist_ok=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("KRB5_DIR", kerberos_home())
        try:
            kdc = MiniKdc(directory)
        except NotFound as error:
            pytest.skip(f"{error}; .ci/fetch-kerberos does that")
        with closing(kdc):
            for name, value in kdc.environment.items():
                patch.setenv(name, value)
            yield Realm(kdc)
