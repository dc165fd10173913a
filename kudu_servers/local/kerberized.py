"""The principals and server flags of a test cluster with Kerberos, as Kudu's test harnesses expect them."""
import os
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Final

from kudu_servers.local.kdc import MiniKdc
from kudu_servers.local.supervisor import HOST
from kudu_storage.rpc.negotiation.keytab import kerberos_package

SUPERUSER, USER, UNAUTHORIZED_USER = "test-admin", "test-user", "joe-interloper"
_HOST_NAMES: Final = (HOST, "localhost")        # Java asks for a ticket by the canonical name of a server's address.


@dataclass(frozen=True, slots=True)
class ClusterRealm:
    """The KDC of a test cluster, and the flags with which its servers require Kerberos."""

    kdc: MiniKdc
    flags: list[str]


@contextmanager
def cluster_realm(temp_root: str | None, service: str, lifetimes: Mapping[str, str]) -> Iterator[ClusterRealm]:
    """Run a KDC whose ticket cache holds the superuser's ticket. `service` is the first part of the servers' principal.

    Meanwhile this process and its children belong to the realm. This process logs in as the superuser from a keytab
    into a cache of its own, so it can still manage the servers after a test has destroyed its tickets.
    """
    kerberos_package()      # Without the package, fail here and not at the first connection.
    with closing(MiniKdc(temp_root, **lifetimes)) as kdc:
        keytab = kdc.create_keytab(*(f"{service}/{host}" for host in _HOST_NAMES))
        for user in (SUPERUSER, USER, UNAUTHORIZED_USER):
            kdc.create_keytab(user)
        kdc.kinit(SUPERUSER)
        own_login = {"KRB5CCNAME": str(kdc.directory / "krb5cc-shell"),
                     "KRB5_CLIENT_KTNAME": str(kdc.keytab_path(SUPERUSER))}
        with _environment(kdc.environment | own_login):
            yield ClusterRealm(kdc, [f"--keytab_file={keytab}", f"--principal={service}/{HOST}",
                                     "--rpc_authentication=required", f"--superuser_acl={SUPERUSER}",
                                     f"--user_acl={USER}"])


@contextmanager
def _environment(variables: Mapping[str, str]) -> Iterator[None]:
    before = {name: os.environ[name] for name in variables if name in os.environ}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            del os.environ[name]
        os.environ.update(before)
