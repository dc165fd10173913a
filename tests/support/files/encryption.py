"""What the tests of encryption at rest share: keys, a key service, and checks of files and of recorded writes."""
import base64
import json
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from support.files.crash_disk import Call

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.fs.files import server_keys

KEY, OTHER_KEY = bytes(range(32)), bytes(range(32, 64))
MARKER = "a-value-to-keep-secret"
TABLET_ID = "e" * 32


def key_file(path: Path, key: bytes) -> Path:
    path.write_text(key.hex() + "\n")
    path.chmod(0o600)
    return path


def forget_keys() -> None:
    """Make this process as ignorant as a new one."""
    server_keys._unwrapped.clear()
    server_keys._unlocked.clear()


def contents(root: Path) -> dict[str, bytes]:
    """Return all files below a directory, without the holes at the end of index chunks."""
    found = {}
    for path in filter(Path.is_file, root.rglob("*")):
        with path.open("rb") as file:
            found[str(path.relative_to(root))] = file.read(1 << 16 if path.name.startswith("index.") else -1)
    return found


def files_with_marker(root: Path) -> list[str]:
    return [name for name, data in contents(root).items() if MARKER.encode() in data]


def filled_tablet(path: Path, **options: Any) -> Tablet:
    """Return a tablet with the marker in its metadata, its log, its base data and its deltas."""
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.string).nullable(False).primary_key()
    builder.add_column("value", kudu.string).default(MARKER)
    tablet = Tablet.create(path, builder.build(), table_name="t", tablet_id=TABLET_ID, compression="none",
                           maintenance="manual", **options)
    for first in (0, 25, 50):
        tablet.flush()
        write_rows(tablet, range(first, first + 50))
    return tablet


def write_rows(tablet: Tablet, numbers: range) -> None:
    session = tablet.new_session()
    for number in numbers:
        session.apply(tablet.new_upsert((f"{MARKER}{number}", f"{MARKER}{numbers}")))
    session.flush()


def reused_keystreams(disk: RecordingDisk) -> list[str]:
    """Return the writes that change earlier ciphertext under the same file key, whether or not that was truncated."""
    paths: dict[int, bytes] = {}
    headers: dict[bytes, bytes] = {}
    written: dict[bytes, bytearray] = {}
    reused = []
    for call in map(Call._make, disk.calls()):
        if call.kind == "open" and call.status >= 0:
            paths[call.fd] = call.data
        elif call.kind == "rename" and call.status == 0:
            source, target = call.data.split(b"\0")
            headers[target] = headers.get(source, b"")
            paths = {fd: target if path == source else path for fd, path in paths.items()}
        elif call.kind == "write" and any(call.data):
            if call.offset == 0:
                headers[paths[call.fd]] = call.data[:64]
            if len(header := headers.get(paths[call.fd], b"")) == 64 and header.startswith(b"kuduenc"):
                earlier, place = written.setdefault(header, bytearray()), slice(call.offset, call.offset + call.size)
                if not call.data.startswith(earlier[place]):
                    reused.append(f"{paths[call.fd].decode()} at {call.offset}")
                earlier.extend(bytes(max(call.offset - len(earlier), 0)))
                earlier[place] = call.data
    assert written, "nothing was encrypted"
    return reused


@contextmanager
def key_service(cluster_key: bytes = KEY, check_ticket: Callable[[bytes], None] | None = None) -> Iterator[str]:
    """Serve the two calls of the KMS protocol that Kudu uses on the loopback, and yield the URL."""
    def text(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.respond("/kms/v1/key/kudu_cluster_key/_eek?eek_op=generate&num_keys=1", [{
                "versionName": "kudu_cluster_key@0", "iv": text(os.urandom(16)),
                "encryptedKeyVersion": {"versionName": "EEK", "material": text(os.urandom(32))}}])

        def do_POST(self) -> None:
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            iv, material = (base64.urlsafe_b64decode(request[name] + "==") for name in ("iv", "material"))
            key = Cipher(algorithms.AES(cluster_key), modes.CTR(iv)).decryptor().update(material)
            self.respond("/kms/v1/keyversion/kudu_cluster_key@0/_eek?eek_op=decrypt", {"material": text(key)})

        def respond(self, path: str, body: object) -> None:
            if check_ticket is not None and "Authorization" not in self.headers:
                self.send_response(401)
                self.send_header("WWW-Authenticate", "Negotiate")
                self.end_headers()
                return
            if check_ticket is not None:
                check_ticket(base64.b64decode(self.headers["Authorization"].removeprefix("Negotiate ")))
            self.send_response(200 if self.path == path else 404)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_port}/kms"
        finally:
            server.shutdown()
            thread.join()
