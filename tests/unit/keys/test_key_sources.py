"""Commands and files that hold secrets are read within limits, and their failures name the cause."""
import os
import subprocess
import sys

import pytest
from support.commands import refusal

from consensus import Tls
from kudu_servers.master.state.tservers import _mapped
from kudu_servers.security.secrets import password_from
from kudu_storage.common.process.child_output import CommandFailed, output_of
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.files.key_text import run_key_command
from kudu_storage.rpc.services import CallRefused

pytestmark = pytest.mark.real_kernel


@pytest.mark.parametrize(("read", "error"), [
    (lambda: run_key_command("yes secret"), InvalidArgument),
    (lambda: password_from("password_cmd", "yes secret"), InvalidArgument),
    (lambda: _mapped(["yes"], "secret"), CallRefused)], ids=["key", "password", "location"])
def test_a_command_that_prints_without_end_is_refused(read, error):
    with pytest.raises(error, match="printed more than the limit") as raised:
        read()
    assert "secret" not in str(raised.value)


def test_output_up_to_the_limit_is_returned_whatever_goes_to_standard_error():
    script = "printf ab; head -c 200000 /dev/zero >&2; printf cd"
    assert output_of(["sh", "-c", script], bytes_max=4, timeout_s=60) == b"abcd"
    with pytest.raises(CommandFailed, match="limit of 3 bytes"):
        output_of(["sh", "-c", script], bytes_max=3, timeout_s=60)


@pytest.mark.parametrize("script", ["exec tail -f /dev/null", "exec tail -f /dev/null > /dev/null"])
def test_a_command_that_does_not_end_is_ended(script):
    with pytest.raises(CommandFailed, match=r"did not finish within 0\.05 s"):
        output_of(["sh", "-c", script], bytes_max=4, timeout_s=0.05)


@pytest.mark.parametrize("option", ["--jwt_file", "--trusted_certificate_file"])
def test_a_file_of_credentials_without_end_is_refused_by_a_command(option):
    assert f"{option} is larger than the limit" in refusal("table", "list", "127.0.0.1:1", f"{option}=/dev/zero")


def test_a_certificate_file_without_end_is_refused_by_a_replica():
    with pytest.raises(InvalidArgument, match="larger than the limit"):
        Tls(certificate="/dev/zero", key="/dev/zero", ca="/dev/zero", members=["*"])


def test_an_openssl_that_offers_no_aes_is_not_called_missing(tmp_path):
    (config := tmp_path / "only-base.cnf").write_text(
        "openssl_conf = init\n[init]\nproviders = providers\n[providers]\nbase = base\n[base]\nactivate = 1\n")
    program = "from kudu_storage._native.base import ServerKey; ServerKey(bytes(32)).new_file()"
    done = subprocess.run([sys.executable, "-c", program], env={**os.environ, "OPENSSL_CONF": str(config)},
                          capture_output=True, text=True, check=False)
    assert "needs the algorithm AES-128-CTR" in done.stderr and str(config) in done.stderr
