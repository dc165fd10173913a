"""Locales for tests, whichever ones the machine has installed."""
import subprocess
from pathlib import Path

import pytest


def compile_locale(name: str, encoding: str, directory: Path) -> str:
    """Return the value of LOCPATH under which the locale has this name, or skip the test."""
    try:
        subprocess.run(["localedef", "-i", name, "-f", encoding, directory / name], check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("needs localedef and the definitions of locales")
    return str(directory)
