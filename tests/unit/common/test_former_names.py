"""Imports, pickles and logging configurations that name modules of earlier releases keep working."""
from __future__ import annotations

import importlib
import logging
import os
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

import kudu_storage
from kudu_storage.former_names import CURRENT_NAMES

LINES = [line.split() for line in Path(__file__).with_name("former_names.txt").read_text().splitlines()[1:]]
MOVED = [name for name, *_ in LINES]


def run_python(program: str, directory: Path) -> None:
    """Run it in a new process, for which `directory` comes first on the path."""
    path = os.pathsep.join([str(directory), str(Path(kudu_storage.__file__).parents[1])])
    subprocess.run([sys.executable, "-c", program], cwd=directory, env={**os.environ, "PYTHONPATH": path}, check=True)


def test_each_former_name_imports_the_current_module_itself() -> None:
    modules = {name: importlib.import_module(name) for name in MOVED}
    assert not [name for name, module in modules.items()
                if module.__name__ == name or sys.modules[module.__name__] is not module]
    assert not [name for name, current in CURRENT_NAMES.items() if modules[name] is not sys.modules[current]]


def test_a_former_name_may_be_the_first_import(tmp_path: Path) -> None:
    run_python("from consensus.tablet_manager.backoff import Backoff\n"
               "import consensus.tablet_manager.backoff, kudu_servers.tablet_manager.backoff as current\n"
               "assert consensus.tablet_manager.backoff is current and Backoff is current.Backoff", tmp_path)


def test_a_module_that_never_existed_is_not_found() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"consensus\.master\.missing"):
        importlib.import_module("consensus.master.missing")


def test_a_pickle_can_name_each_class_by_its_former_module() -> None:
    classes = [(name, value) for name in MOVED for module in [importlib.import_module(name)]
               for attribute, value in vars(module).items()
               if isinstance(value, type) and (value.__module__, value.__name__) == (module.__name__, attribute)]
    assert len(classes) > 100
    assert not [cls for name, cls in classes if pickle.loads(f"c{name}\n{cls.__name__}\n.".encode()) is not cls]


def test_a_pickled_schema_with_former_names_loads_in_a_new_process(tmp_path: Path) -> None:
    builder = kudu_storage.client.schema_builder()
    builder.add_column("id").type("int64").nullable(False).primary_key()
    # Protocol 0 has no lengths before names, so they can be replaced.
    pickled = pickle.dumps(builder.build(), 0).replace(b"kudu_storage.schema.", b"kudu_storage.common.")
    assert b"kudu_storage.common.schema\n" in pickled
    run_python(f"import pickle; assert pickle.loads({pickled!r}).names == ['id']", tmp_path)


@pytest.mark.parametrize(("module", "former", "current"), [
    ("stores.history", "History", "KeptHistory"), ("stores.history", "Age", "HistoryAge"),
    ("maintenance.plans", "Item", "PlanItem")])
def test_a_pickled_report_or_plan_can_name_its_parts_as_released(module: str, former: str, current: str) -> None:
    module = f"kudu_storage.tablet.{module}"
    assert pickle.loads(f"c{module}\n{former}\n.".encode()) is getattr(sys.modules[module], current)


def test_loggers_keep_their_names() -> None:
    loggers = {name: {value.name for value in vars(importlib.import_module(name)).values()
                      if isinstance(value, logging.Logger)} for name, *logs in LINES if logs}
    assert loggers and not {name: found for name, found in loggers.items() if name not in found}


def test_a_projects_own_package_named_consensus_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "consensus").mkdir()
    (tmp_path / "consensus/__init__.py").touch()
    (tmp_path / "consensus/master.py").write_text("IS_OWN = True\n")
    run_python("import sys, kudu_storage.common.schema, consensus.master\n"
               "assert consensus.master.IS_OWN and 'kudu_servers' not in sys.modules", tmp_path)
