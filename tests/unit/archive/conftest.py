import os

import pytest
from support.models.backed_up_service import Service


@pytest.fixture(autouse=True)
def own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "tmp").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "tmp"))


@pytest.fixture(params=["log", "tablet"])
def service(request):
    return Service(request.param)


@pytest.fixture
def on_host(monkeypatch):
    """A function that gives this machine another name."""
    system = os.uname()
    return lambda name: monkeypatch.setattr(os, "uname", lambda: os.uname_result((system[0], name, *system[2:])))
