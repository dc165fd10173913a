"""Jars from Maven Central for scripts that run other projects' Java programs. Tests download nothing."""
import hashlib
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from support.real_kudu.oracle import cache_dir


def class_path(coordinates: Sequence[str]) -> str:
    """Of these `group:artifact:version` and all that they need. The first call fetches them with `mvn`."""
    directory = cache_dir().with_name("jars-" + hashlib.sha256(" ".join(coordinates).encode()).hexdigest()[:16])
    if not directory.is_dir():
        directory.parent.mkdir(parents=True, exist_ok=True)
        naming = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>"
        wanted = "".join(f"<dependency>{naming.format(*one.split(':'))}</dependency>" for one in coordinates)
        with tempfile.TemporaryDirectory(dir=directory.parent) as staging:
            pom, jars = Path(staging, "pom.xml"), Path(staging, "jars")
            pom.write_text(f"<project><modelVersion>4.0.0</modelVersion>{naming.format('local', 'jars', 1)}"
                           f"<dependencies>{wanted}</dependencies></project>")
            subprocess.run(["mvn", "-q", "-B", "-f", pom, "dependency:copy-dependencies", "-DincludeScope=runtime",
                            f"-DoutputDirectory={jars}"], check=True)
            jars.rename(directory)
    return ":".join(map(str, sorted(directory.glob("*.jar"))))
