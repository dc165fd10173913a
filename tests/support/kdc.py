"""A Kerberos realm of one test: MIT's key distribution center on the loopback, its principals, keytabs and tickets.

Its programs are those of MIT Kerberos (Debian: krb5-kdc, krb5-admin-server, krb5-user; conda-forge: krb5). They are
looked for in KRB5_DIR, in the folder where `.ci/fetch-kerberos` puts them, and on PATH.
"""
from __future__ import annotations

import os
import shutil
import socket
import subprocess
from pathlib import Path

import oracle
from ports import reserve_port

REALM = "TEST.LOCALHOST"
PROGRAMS = ("krb5kdc", "kdb5_util", "kadmin.local", "kinit")
KRB5_CONF = """
[libdefaults]
default_realm = {realm}
dns_lookup_kdc = false
dns_lookup_realm = false
dns_canonicalize_hostname = false
rdns = false
ignore_acceptor_hostname = true
udp_preference_limit = 1
[realms]
{realm} = {{
    kdc = 127.0.0.1:{port}
}}
"""
KDC_CONF = """
[realms]
{realm} = {{
    database_name = {folder}/principal
    key_stash_file = {folder}/stash
    acl_file = {folder}/kadm5.acl
    kdc_listen = 127.0.0.1:{port}
    kdc_tcp_listen = 127.0.0.1:{port}
}}
[logging]
kdc = STDERR
"""


def find_programs() -> dict[str, str]:
    """Where each program is, as far as they are found."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")) / "kudu-storage" / "kerberos"
    homes = [Path(os.environ["KRB5_DIR"])] if os.environ.get("KRB5_DIR") else [cache]
    path = os.pathsep.join([*(str(home / part) for home in homes for part in ("bin", "sbin")),
                            os.environ.get("PATH", ""), "/usr/sbin"])
    found = {name: shutil.which(name, path=path) for name in PROGRAMS}
    return {name: place for name, place in found.items() if place}


class Kdc:
    """A running one. Leave its folder alone until it has stopped."""

    def __init__(self, folder: Path) -> None:
        import pytest

        self.folder, self._programs = folder, find_programs()
        if missing := set(PROGRAMS) - set(self._programs):
            pytest.skip(f"needs MIT Kerberos, and found no {', '.join(sorted(missing))}; run .ci/fetch-kerberos, or "
                        "install krb5-kdc, krb5-admin-server and krb5-user")
        folder.mkdir(parents=True)
        port = reserve_port()
        for name, text in (("krb5.conf", KRB5_CONF), ("kdc.conf", KDC_CONF)):
            (folder / name).write_text(text.format(realm=REALM, port=port, folder=folder))
        self.environment = {"KRB5_CONFIG": str(folder / "krb5.conf"), "KRB5_KDC_PROFILE": str(folder / "kdc.conf"),
                            "KRB5CCNAME": f"FILE:{folder}/tickets"}
        self._run("kdb5_util", "create", "-s", "-P", "master password", "-r", REALM)
        with (folder / "kdc.log").open("wb") as log:
            self._process = subprocess.Popen([self._programs["krb5kdc"], "-n"], env={**os.environ, **self.environment},
                                             stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT)
        try:
            oracle.wait_for("the KDC to listen", lambda: self._listens(port))
        except BaseException:
            self.stop()
            raise

    def _listens(self, port: int) -> bool:
        assert self._process.poll() is None, (self.folder / "kdc.log").read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    def _run(self, program: str, *arguments: str, text: str = "") -> None:
        done = subprocess.run([self._programs[program], *arguments], input=text, env={**os.environ, **self.environment},
                              check=False, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, f"{program} {arguments}:\n{done.stdout}{done.stderr}"

    def keytab(self, principal: str) -> Path:
        """A new principal with a random key, and the key."""
        path = self.folder / f"{principal.replace('/', '_')}.keytab"
        self._run("kadmin.local", "-r", REALM, "-q", f"add_principal -randkey {principal}")
        self._run("kadmin.local", "-r", REALM, "-q", f"ktadd -k {path} {principal}")
        return path

    def log_in(self, principal: str, keytab: Path, lifetime: str = "1h") -> None:
        """Put a ticket where programs with this environment look for it."""
        self._run("kinit", "-l", lifetime, "-k", "-t", str(keytab), principal)

    def log_out(self) -> None:
        (self.folder / "tickets").unlink(missing_ok=True)

    def stop(self) -> None:
        self._process.terminate()
        self._process.wait()
