"""Certificate authorities and certificates for tests, made by the program openssl; a skip where it is not there."""
import shutil
import ssl
import subprocess
from pathlib import Path

CONFIG = """
[req]
distinguished_name = name
prompt = no
[name]
CN = unused
[authority]
basicConstraints = critical, CA:TRUE
keyUsage = critical, keyCertSign
subjectKeyIdentifier = hash
[server]
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature, keyEncipherment
extendedKeyUsage = serverAuth, clientAuth
[ca]
default_ca = here
[here]
database = {folder}/index.txt
new_certs_dir = {folder}
rand_serial = yes
default_md = sha256
policy = any
unique_subject = no
[any]
commonName = supplied
"""


def run_openssl(*arguments: str | Path, data: bytes = b"") -> bytes:
    """What openssl printed."""
    import pytest

    program = shutil.which("openssl")
    if program is None:
        pytest.skip("needs the program openssl, which is not on PATH")
    done = subprocess.run([program, *map(str, arguments)], input=data, capture_output=True, check=False, timeout=60)
    assert done.returncode == 0, f"openssl {arguments}:\n{done.stderr.decode()}"
    return done.stdout


class Authority:
    """A CA with a directory of its own."""

    def __init__(self, directory: Path, name: str = "a test's authority") -> None:
        directory.mkdir(parents=True)
        self.folder = directory
        (directory / "index.txt").touch()
        (directory / "openssl.cnf").write_text(CONFIG.format(folder=directory))
        self.certificate_path, self._key = directory / "ca.pem", directory / "ca.key"
        run_openssl("req", "-x509", "-config", directory / "openssl.cnf", "-extensions", "authority",
                    "-subj", f"/CN={name}", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                    "-days", "30000", "-keyout", self._key, "-out", self.certificate_path)
        self.pem = self.certificate_path.read_text()
        self.der = ssl.PEM_cert_to_DER_cert(self.pem)

    def issue(self, name: str = "server", start: str = "20200101000000Z", end: str = "20991231000000Z", *,
              key: tuple[str, ...] = ("ec", "-pkeyopt", "ec_paramgen_curve:P-256")) -> tuple[Path, Path]:
        """A server's certificate and key, valid from `start` to `end`."""
        certificate, private, request = (self.folder / f"{name}.{end}.{kind}" for kind in ("pem", "key", "csr"))
        config = self.folder / "openssl.cnf"
        run_openssl("req", "-new", "-config", config, "-subj", f"/CN={name}", "-newkey", *key, "-nodes",
                    "-keyout", private, "-out", request)
        run_openssl("ca", "-batch", "-notext", "-config", config, "-extensions", "server",
                    "-cert", self.certificate_path, "-keyfile", self._key, "-startdate", start, "-enddate", end,
                    "-in", request, "-out", certificate)
        return certificate, private

    def context(self, **validity: str) -> ssl.SSLContext:
        """For a server with such a certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*self.issue(**validity))
        return context
