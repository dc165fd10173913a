"""Runs tests that know nothing of encryption at rest with it: every directory then seems to hold the same key.

The full tier repeats the tests that are marked `also_encrypted` in this way, and `--encrypted` runs any test so. Child
processes do not have the key, and a test that reads or damages files by their plaintext layout fails.
"""
import pytest

from kudu_storage.fs.files import server_keys
from kudu_storage.fs.files.key_providers import DEFAULT_VERSION, WrappedKey


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--encrypted", action="store_true", help="Encrypt all directories that the tests' process writes.")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "also_encrypted: the full tier repeats it with encryption at rest")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    encrypted = pytest.param(True, id="encrypted", marks=pytest.mark.slow)
    if metafunc.config.getoption("encrypted"):
        cases = [pytest.param(True, id="encrypted")]
    elif metafunc.definition.get_closest_marker("also_encrypted"):
        cases = [pytest.param(False, id="plain"), encrypted]
    else:
        return
    metafunc.parametrize("_encryption", cases, indirect=True)


@pytest.fixture(autouse=True)
def _encryption(request: pytest.FixtureRequest) -> None:
    if getattr(request, "param", False):
        patch = request.getfixturevalue("monkeypatch")
        patch.setattr(server_keys, "read_wrapped_key", lambda _: WrappedKey(bytes(16), bytes(16), DEFAULT_VERSION))
        patch.setattr(server_keys, "_unlocked", {})
        server_keys.unlock(["instance"], None)
