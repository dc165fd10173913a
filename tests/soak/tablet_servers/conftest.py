"""Tests that need Porcupine skip, with the reason, where it cannot be built."""
import pytest

from soak.tablet_servers import history


@pytest.fixture(scope="session")
def porcupine() -> None:
    try:
        history.checker()
    except history.NoChecker as error:
        pytest.skip(str(error))
