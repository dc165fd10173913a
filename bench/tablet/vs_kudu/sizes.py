"""Files of the same rows, flushed by both from copies of one log: bytes by column."""
import shutil
from collections import Counter
from pathlib import Path

from support.real_kudu import oracle

from bench.shared.real_kudu import FLUSH, quiet
from bench.tablet.vs_kudu.replicas import copied, file_bytes, logged, serving
from bench.tablet.vs_kudu.shapes import Shape, several
from kudu_storage import Tablet


def flushed_by_us(source: Path, directory: Path) -> Counter[str]:
    root = copied(source, directory)
    with Tablet.open(root) as tablet:
        tablet.flush()
    return file_bytes(root)


def flushed_by_kudu(binaries: oracle.KuduBinaries, source: Path, directory: Path) -> Counter[str]:
    root = copied(source, directory)
    with serving(binaries, directory, FLUSH) as server:
        quiet(server, "FlushMRSOp", 1)
    return file_bytes(root)


def compare(binaries: oracle.KuduBinaries, shape: Shape, directory: Path) -> float:
    """Prints, and returns our bytes over Kudu's."""
    directory.mkdir()
    source = logged(shape, directory / "source")
    ours = flushed_by_us(source, directory / "ours")
    kudu = flushed_by_kudu(binaries, source, directory / "kudu")
    ratio = ours.total() / kudu.total()
    parts = ", ".join(f"{name} {ours[name]:,}/{kudu[name]:,} {ours[name] / kudu[name] - 1:+.1%}" if kudu[name] else
                      f"{name} {ours[name]:,}/0" for name in sorted(ours | kudu))
    print(f"{shape.name:28} {ours.total():12,} {kudu.total():12,} {ratio - 1:+7.2%}   {parts}", flush=True)
    shutil.rmtree(directory)
    return ratio


def run(binaries: oracle.KuduBinaries, directory: Path, rows: int, rounds: int) -> None:
    """Sizes do not vary: one round."""
    found = [compare(binaries, make(), directory / str(i)) for i, make in enumerate(several(rows // 4))]
    print(f"largest {max(found) - 1:+.2%}, smallest {min(found) - 1:+.2%}")
