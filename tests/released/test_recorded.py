"""The names of the last release still hold, and what each release has stored opens intact (README.md)."""
import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pytest

HERE = Path(__file__).resolve().parent
RELEASES = ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"]
ARCHIVES = sorted(f"{path.parents[1].name}/{path.name.removesuffix('.tar.xz')}"
                  for path in HERE.glob("*/stored/*.tar.xz"))
EMBEDDED = [archive for archive in ARCHIVES if archive.partition("/")[2].startswith(("log-", "tablet"))]
# Left to the full tier. The first serves a guest process in real time, and the others take seconds.
MARKS = {"0.4.0/log-shared-and-killed": pytest.mark.real_time, "0.4.0/log-encrypted": pytest.mark.slow,
         "0.4.0/tablet-with-zone-maps": pytest.mark.slow, "0.7.0/log-succession": pytest.mark.slow,
         "0.7.0/tablet-succession": pytest.mark.slow}


@pytest.fixture
def load(monkeypatch: pytest.MonkeyPatch) -> Callable[[Path], ModuleType]:
    """Run a script as a new module, so that one release's additions to its tables do not reach another's check."""
    def run(path: Path) -> ModuleType:
        module = ModuleType(path.stem)
        module.__file__ = str(path)
        monkeypatch.setitem(sys.modules, path.stem, module)     # The annotations of its classes are resolved there.
        exec(compile(path.read_bytes(), str(path), "exec"), vars(module))
        return module

    return run


def output_if_all_hold(script: Path, *arguments: str, directory: Path) -> str:
    """A script exits with 0 also if it says NOT CHECKED, so its last line must be read too."""
    done = subprocess.run([sys.executable, script, *arguments], cwd=directory, capture_output=True, text=True)
    assert done.returncode == 0 and done.stdout.endswith(": all hold\n"), done.stdout + done.stderr
    return done.stdout


def test_every_release_has_stored_data() -> None:
    assert sorted({archive.partition("/")[0] for archive in ARCHIVES}) == RELEASES
    assert {path.name for path in HERE.glob("*/stored/*.json")} == {f"{Path(name).name}.json" for name in ARCHIVES}


def test_names_signatures_and_commands_hold(tmp_path: Path) -> None:
    """The only differences are those in breaks.txt, and it lists no others."""
    output = output_if_all_hold(HERE / RELEASES[-1] / "names_check.py", str(HERE / "breaks.txt"), directory=tmp_path)
    assert "matches no difference" not in output, output


@pytest.mark.parametrize("archive", [pytest.param(archive, marks=MARKS.get(archive, ())) for archive in EMBEDDED])
def test_stored_logs_and_tablets_open_intact(archive: str, load: Callable[[Path], ModuleType]) -> None:
    release, name = archive.split("/")
    script = load(HERE / release / "stored/stored_check.py")
    if release < "0.7.0":       # These count the differences, and return None for NOT CHECKED. Later ones raise.
        assert script.check(name) == 0, "the output has the differences, or says what was not checked"
    else:
        script.check(name, json.loads((script.HERE / f"{name}.json").read_text("utf-8")))


@pytest.mark.real_time
@pytest.mark.parametrize("archive", [archive for archive in ARCHIVES if archive not in EMBEDDED])
def test_stored_replicas_clusters_and_backups_open_intact(archive: str, tmp_path: Path) -> None:
    release, name = archive.split("/")
    output_if_all_hold(HERE / release / "stored/stored_check.py", name, directory=tmp_path)
