"""The name of an included Cython file is an alias of its extension module."""
from __future__ import annotations

import importlib
import importlib.util
import subprocess
import sys

import pytest

from kudu_storage import LogCache
from kudu_storage.included_files import EXTENSION_OF, INCLUDED_FILES


def test_only_the_listed_names_are_aliases():
    assert all(importlib.import_module(name).__spec__.name == extension for name, extension in EXTENSION_OF.items())
    assert importlib.util.find_spec("kudu_storage._native.wal.missing") is None


def test_the_placeholder_that_a_concurrent_import_gets_has_the_names_too():
    alias = next(found for finder in sys.meta_path if (found := finder.find_spec("kudu_storage._native.wal.cache", [])))
    placeholder = importlib.util.module_from_spec(alias)
    alias.loader.exec_module(placeholder)
    assert placeholder.LogCache is LogCache


@pytest.mark.slow
@pytest.mark.parametrize("package", INCLUDED_FILES)
def test_an_included_file_can_be_the_first_import(package):
    subprocess.run([sys.executable, "-c", f"import {package}.{INCLUDED_FILES[package].split()[0]}"], check=True)
