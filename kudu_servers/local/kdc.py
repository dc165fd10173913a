"""A Kerberos realm for tests: MIT's key distribution center (KDC) on the loopback, with its keytabs and tickets.

The programs are those of MIT Kerberos (Debian: krb5-kdc, krb5-admin-server and krb5-user; conda-forge: krb5). They are
looked for in the installation that KRB5_DIR names, on the PATH, and in /usr/sbin.
"""
import os
import re
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kudu_servers.local.layout import reserve_port
from kudu_servers.local.supervisor import HOST
from kudu_servers.local.supervisor.handle import Supervisor
from kudu_storage.errors import InvalidArgument, NotFound, ServerFailed, Timeout
from kudu_storage.fs.files.presence import exists
from kudu_storage.rpc.negotiation.keytab import kerberos_package

REALM: Final = "KRBTEST.COM"        # Kudu's test harnesses know the realm by this name.
_PROGRAMS: Final = ("krb5kdc", "kdb5_util", "kadmin.local", "kinit")
_NAME: Final = "kdc"
_TIMEOUT_S, _POLL_S = 60.0, 0.005
# Both become parts of a command line or of a configuration file, where other characters have a meaning.
_PRINCIPAL: Final = re.compile(r"\w[\w./@-]{0,255}\Z", re.ASCII)
_DURATION: Final = re.compile(r"\d[\d dhms:]{0,31}\Z", re.ASCII)
_CLIENT_CONFIG: Final = """
[libdefaults]
default_realm = {realm}
dns_lookup_kdc = false
dns_lookup_realm = false
dns_canonicalize_hostname = false
rdns = false
ignore_acceptor_hostname = true
udp_preference_limit = 1
forwardable = true
ticket_lifetime = {ticket_lifetime}
renew_lifetime = {renew_lifetime}
[realms]
{realm} = {{
    kdc = {host}:{port}
}}
"""
_KDC_CONFIG: Final = """
[kdcdefaults]
kdc_listen = ""
kdc_tcp_listen = {host}:{port}
[realms]
{realm} = {{
    database_name = {directory}/principal
    key_stash_file = {directory}/stash
    acl_file = {directory}/kadm5.acl
    max_renewable_life = 7d
}}
[logging]
kdc = STDERR
"""


class MiniKdc:
    """A KDC that runs from its construction to close(). It never outlives this process, and neither do its files.

    Args:
        temp_root: where its directory is created. The default is the system's directory for temporary files.
        ticket_lifetime, renew_lifetime: of the tickets that clients ask for, as krb5.conf writes durations.

    Raises:
        NotFound: MIT Kerberos is not installed. ServerFailed: one of its programs failed. InvalidArgument.
    """

    def __init__(self, temp_root: str | os.PathLike[str] | None = None, *, ticket_lifetime: str = "24h",
                 renew_lifetime: str = "7d") -> None:
        lifetimes = {"ticket_lifetime": _duration(ticket_lifetime), "renew_lifetime": _duration(renew_lifetime)}
        self._programs = {name: _find_program(name) for name in _PROGRAMS}
        self.directory = Path(tempfile.mkdtemp(prefix="kudu-kdc-", dir=temp_root)).absolute()
        self._ticket_cache, self._log = self.directory / "krb5cc", self.directory / "kdc.log"
        # A process with these variables belongs to the realm, and uses the ticket of the latest kinit().
        self.environment = {"KRB5_CONFIG": str(self.directory / "krb5.conf"),
                            "KRB5_KDC_PROFILE": str(self.directory / "kdc.conf"), "KRB5CCNAME": str(self._ticket_cache)}
        with ExitStack() as held:
            self._supervisor = Supervisor(self.directory, preload=False)
            held.callback(self._supervisor.close)
            self._port = reserve_port(_NAME, 0, held)
            for name, text in (("krb5.conf", _CLIENT_CONFIG), ("kdc.conf", _KDC_CONFIG)):
                (self.directory / name).write_text(
                    text.format(realm=REALM, host=HOST, port=self._port, directory=self.directory, **lifetimes))
            self._run("kdb5_util", "create", "-s", "-P", os.urandom(16).hex(), "-r", REALM)
            self.start()
            self._held = held.pop_all()

    def start(self) -> None:
        """Start the KDC again on its port, and wait until it listens."""
        self._supervisor.ask("start", name=_NAME, command=[self._programs["krb5kdc"], "-n"],
                             environment=self.environment, log=str(self._log), port=self._port, bound_port=self._port)
        deadline = time.monotonic() + _TIMEOUT_S
        while not self._is_listening():
            if _NAME in self._supervisor.ask("ended"):
                raise ServerFailed(f"the KDC exited while it started:\n{self._log.read_text(errors='replace')}")
            if time.monotonic() > deadline:
                raise Timeout(f"the KDC did not listen on {HOST}:{self._port} within {_TIMEOUT_S:g} s")
            time.sleep(_POLL_S)

    def stop(self) -> None:
        """Kill the KDC. Its principals stay, and tickets that it has issued remain valid."""
        self._supervisor.ask("kill", name=_NAME)

    def close(self) -> None:
        """Kill the KDC and remove its directory."""
        self._held.close()

    def create_keytab(self, *principals: str) -> Path:
        """Create these principals, and return a keytab with their keys. It is named after the first of them."""
        path = self.keytab_path(principals[0])
        for principal in map(_principal, principals):
            self._run("kadmin.local", "-r", REALM, "add_principal", "-randkey", principal)
            self._run("kadmin.local", "-r", REALM, "ktadd", "-k", str(path), principal)
        return path

    def keytab_path(self, principal: str) -> Path:
        """Return the path at which create_keytab() stores this principal's keys."""
        return self.directory / f"{_principal(principal).replace('/', '_')}.keytab"

    def kinit(self, principal: str, lifetime: str | None = None) -> None:
        """Replace the ticket cache atomically by one with a new ticket. Raises NotFound for an unknown principal."""
        keytab, unfinished = self.keytab_path(principal.removesuffix(f"@{REALM}")), self.directory / "krb5cc.tmp"
        if not exists(keytab):
            raise NotFound(f"the test realm has no principal {principal}")
        self._run("kinit", *(("-l", _duration(lifetime)) if lifetime else ()), "-c", str(unfinished), "-k", "-t",
                  str(keytab), principal)
        unfinished.replace(self._ticket_cache)

    def kdestroy(self) -> None:
        """Remove the ticket cache."""
        self._ticket_cache.unlink(missing_ok=True)

    def _is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, self._port)) == 0

    def _run(self, program: str, *arguments: str) -> None:
        try:
            done = subprocess.run([self._programs[program], *arguments], env=os.environ | self.environment, check=False,
                                  stdin=subprocess.DEVNULL, capture_output=True, errors="replace", timeout=_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            raise Timeout(f"{program} did not finish within {_TIMEOUT_S:g} s") from None
        if done.returncode:
            raise ServerFailed(f"{program} exited with code {done.returncode}: {done.stdout}{done.stderr}".rstrip())


def _find_program(name: str) -> str:
    home = os.environ.get("KRB5_DIR")
    directories = [*((f"{home}/bin", f"{home}/sbin") if home else ()), *os.get_exec_path(), "/usr/sbin"]
    found = shutil.which(name, path=os.pathsep.join(directories))
    if found is None:
        raise NotFound(f"a test cluster with Kerberos needs the program {name} of MIT Kerberos, which was not found",
                       advice="install krb5-kdc, krb5-admin-server and krb5-user, or set KRB5_DIR to an installation")
    return os.path.abspath(found)


def _principal(name: str) -> str:
    if not _PRINCIPAL.match(name):
        raise InvalidArgument(f"{name!r:.80} is not a valid name for a principal of the test realm")
    return name


def _duration(text: str) -> str:
    if not _DURATION.match(text):
        raise InvalidArgument(f"{text!r:.80} is not a Kerberos duration", advice='a duration such as "10s" or "24h"')
    return text


# The principals and server flags of a test cluster with Kerberos, as Kudu's test harnesses expect them.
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
