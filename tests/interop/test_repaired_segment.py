"""The real tool reads what `wal repair` leaves."""
import shutil
from pathlib import Path

from support.real_kudu.oracle import KuduBinaries
from support.wal.segments import golden

from kudu_storage.wal.tools.repair import repair


def test_cut_segment_is_read_by_the_real_tool_to_its_end(kudu: KuduBinaries, tmp_path: Path) -> None:
    log, out = tmp_path / "log", tmp_path / "out"
    log.mkdir()
    shutil.copyfile(golden("lz4-unclosed"), log / "wal-000000002")
    corrupted = bytearray(golden("lz4-closed").read_bytes())
    corrupted[20_000] ^= 1
    (log / "wal-000000001").write_bytes(corrupted)
    refused = kudu.run("wal", "dump", "-print_entries=id", "-print_meta=false", log / "wal-000000001")
    assert refused.returncode != 0 and "Corruption" in refused.stderr
    cut, dropped = repair(log, out).pieces
    assert (cut.action, dropped.action) == ("cut", "left out")
    done = kudu.run("wal", "dump", "-print_entries=id", "-print_meta=false", out / "wal-000000001", check=True)
    assert len(done.stdout.splitlines()) == cut.entries > 0
    assert done.stdout == refused.stdout
