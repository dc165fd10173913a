"""A real S3 server on the loopback, and a relay in front of it that fails on request."""
import hashlib
import hmac
import json
import math
import os
import re
import select
import shutil
import socket
import socketserver
import subprocess
import threading
import time
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import quote, urlencode

import pytest
from support.ports import reserve_address, reserve_port
from support.real_kudu.oracle import cache_dir
from support.waiting import wait_until

ACCESS_KEY, SECRET_KEY = "test-access-key", "hidden/test+secret"
_REQUEST = re.compile(rb"(GET|HEAD|PUT|POST|DELETE) /\S* HTTP/1.1\r\n")
_FORBIDDEN = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


def s3_address(port, path, secret=SECRET_KEY):
    """With credentials, a region and an endpoint, the AWS SDK asks no other host."""
    return (f"s3://{ACCESS_KEY}:{quote(secret, safe='')}@{path}?region=us-east-1&scheme=http"
            f"&endpoint_override=127.0.0.1:{port}")


@contextmanager
def minio(directory):
    """Run MinIO without its console, update checks and telemetry. Yields its port."""
    home = Path(os.environ.get("MINIO_DIR") or cache_dir().with_name("minio"))
    program = shutil.which("minio", path=home / "bin") or pytest.skip("needs minio; run .ci/fetch-minio")
    port = reserve_port()
    variables = {"HOME": str(directory), "MINIO_ROOT_USER": ACCESS_KEY, "MINIO_ROOT_PASSWORD": SECRET_KEY,
                 "MINIO_UPDATE": "off", "MINIO_CALLHOME_ENABLE": "off", "MINIO_BROWSER": "off",
                 "AWS_EC2_METADATA_DISABLED": "true"}
    command = [program, "server", "--quiet", "--address", f"127.0.0.1:{port}", "--console-address", reserve_address(),
               directory / "data"]

    def is_ready():
        assert server.poll() is None, "MinIO has exited"
        with suppress(OSError), closing(HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
            connection.request("GET", "/minio/health/cluster")
            return connection.getresponse().status == 200

    with pytest.MonkeyPatch.context() as patch, subprocess.Popen(command, env=variables) as server:
        try:
            patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
            for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):
                patch.setenv(name, os.devnull)
            wait_until(is_ready, "MinIO")
            yield port
        finally:
            server.kill()


def _signed_request(port, method, path, query, body, service):
    """Send a request as the store's administrator, with AWS Signature Version 4. Returns the response's text."""
    def sha256(data):
        return hashlib.sha256(data).hexdigest()

    stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    scope = [stamp[:8], "us-east-1", service, "aws4_request"]
    headers = {"content-type": "application/x-www-form-urlencoded", "host": f"127.0.0.1:{port}",
               "x-amz-content-sha256": sha256(body), "x-amz-date": stamp}
    names, lines = ";".join(headers), "".join(f"{name}:{value}\n" for name, value in headers.items())
    canonical = "\n".join([method, path, query, lines, names, sha256(body)])
    key = f"AWS4{SECRET_KEY}".encode()
    for text in (*scope, "\n".join(["AWS4-HMAC-SHA256", stamp, "/".join(scope), sha256(canonical.encode())])):
        key = hmac.digest(key, text.encode(), "sha256")
    headers["authorization"] = (f"AWS4-HMAC-SHA256 Credential={'/'.join([ACCESS_KEY, *scope])}, "
                                f"SignedHeaders={names}, Signature={key.hex()}")
    with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request(method, f"{path}?{query}", body, headers)
        response = connection.getresponse()
        text = response.read().decode()
    assert response.status == 200, text
    return text


def create_versioned_bucket(port, name):
    _signed_request(port, "PUT", f"/{name}", "", b"", "s3")
    _signed_request(port, "PUT", f"/{name}", "versioning=",
                    b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>", "s3")


def limited_address(monkeypatch, port, path):
    """Put keys into the environment that may list and use only what is below a path, and return its address."""
    bucket, _, prefix = path.partition("/")
    policy = {"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": [f"arn:aws:s3:::{bucket}"],
         "Condition": {"StringLike": {"s3:prefix": [f"{prefix}/*"]}}},
        {"Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"],
         "Resource": [f"arn:aws:s3:::{path}/*"]}]}
    text = _signed_request(port, "POST", "/", "", urlencode(
        {"Action": "AssumeRole", "Version": "2011-06-15", "Policy": json.dumps(policy)}).encode(), "sts")
    for name, tag in (("ACCESS_KEY_ID", "AccessKeyId"), ("SECRET_ACCESS_KEY", "SecretAccessKey"),
                      ("SESSION_TOKEN", "SessionToken")):
        monkeypatch.setenv(f"AWS_{name}", re.search(f"<{tag}>([^<]*)", text)[1])
    return "s3://" + s3_address(port, path).partition("@")[2]


class _Connection(socketserver.BaseRequestHandler):
    def handle(self):
        relay, client = self.server, self.request
        with suppress(OSError), socket.create_connection(("127.0.0.1", relay.target_port)) as store:
            for end in (client, store):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (source := select.select([client, store], [], [])[0][0]).recv(1 << 16):
                if source is client:
                    if request := _REQUEST.match(data):
                        relay.before_request()
                        relay.requests_left -= request[1] in relay.methods
                    relay.bytes_left -= len(data)
                    if relay.bytes_left < 0:
                        return
                    if request and relay.requests_left < 0:     # the SDK does not retry this, which saves time
                        if not relay.is_silent:
                            client.sendall(_FORBIDDEN)
                        while client.recv(1 << 16):
                            pass
                        return
                (store if source is client else client).sendall(data)


class _Relay(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, target_port):
        super().__init__(("127.0.0.1", 0), _Connection)
        self.target_port, self.port = target_port, self.server_address[1]
        self.before_request = lambda: None      # A request waits for it.
        self.allow()

    def allow(self, requests=math.inf, methods=(b"PUT", b"POST", b"DELETE"), *, size_bytes=math.inf, is_silent=False):
        """Refuse everything after so many requests with these methods, or cut all connections after so many bytes.

        With `is_silent`, the refused requests get no response.
        """
        self.is_silent = is_silent
        self.requests_left, self.methods, self.bytes_left = requests, methods, size_bytes


@contextmanager
def relay_to(port):
    with _Relay(port) as relay:
        threading.Thread(target=relay.serve_forever, args=(0.05,)).start()
        try:
            yield relay
        finally:
            relay.shutdown()
