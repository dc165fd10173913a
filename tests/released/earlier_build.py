"""The build of the previous release, which tests run beside this one. `.ci/build-release` makes it."""
import sys
from pathlib import Path

import pytest
from support.real_kudu.oracle import cache_dir

COMMIT = "222868d0"     # 0.7.0


def earlier_packages() -> Path:
    """Return the directory that holds its packages, or skip the test."""
    packages = cache_dir().with_name(f"release-{COMMIT}-{sys.implementation.cache_tag}")
    if not packages.is_dir():
        pytest.skip("needs a build of the previous release; run .ci/build-release")
    return packages
