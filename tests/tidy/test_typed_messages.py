"""mypy checks the fields of protobuf messages, given the stub that the build writes and the package types-protobuf."""
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kudu_storage.common.protos import pb

SAMPLE = '''
from kudu_storage.common.protos import pb

def use(request: pb.CreateTableRequestPB, response: pb.ListTablesResponsePB) -> None:
    request.num_replicas = len(request.schema.columns[0].name)
    request.HasField("owner")
    response.tables.add(id=b"1", name="t")
    pb.RaftPeerPB(member_type="VOTER", last_known_addr={"host": "a", "port": 1})

    request.num_replica = 3                                     # wrong
    request.name = b"t"                                         # wrong
    request.schema.columns[0].nmae                              # wrong
    request.schema = pb.SchemaPB()                              # wrong
    request.HasField("ownr")                                    # wrong
    response.HasField("tables")                                 # wrong
    response.tables.add(id=b"1", nmae="t")                      # wrong
    pb.RaftPeerPB(member_type="VOTR")                           # wrong
    pb.RaftPeerPB(last_known_addr={"hots": "a"})                # wrong
    pb.CreateTabelRequestPB()                                   # wrong
'''


@pytest.mark.slow
def test_mypy_finds_exactly_the_wrong_uses_of_messages(tmp_path: Path) -> None:
    pytest.importorskip("mypy", reason="needs the extra `check`")
    stub = Path(pb.__file__).with_suffix(".pyi")
    package = tmp_path / "kudu_storage/common/protos"
    package.mkdir(parents=True)
    for directory in (package, package.parent):
        (directory / "__init__.py").touch()
    shutil.copy(stub, package)
    (tmp_path / "sample.py").write_text(SAMPLE)

    checked = subprocess.run([sys.executable, "-m", "mypy", "--strict", "sample.py"], cwd=tmp_path,
                             capture_output=True, text=True)

    found = {line.partition(": error:")[0] for line in checked.stdout.splitlines() if ": error:" in line}
    wrong = {f"sample.py:{number}" for number, line in enumerate(SAMPLE.split("\n"), 1) if "# wrong" in line}
    assert found == wrong, checked.stdout + checked.stderr
