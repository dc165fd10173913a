"""Checks that Kudu's backup job and `table backup` restore each other's backups.

    python tests/upstream/backup_job.py --spark SPARK_HOME --class-path JARS [--engine ours|real] [--keep FILE]

JARS has the job's classes and what they need; tests/golden/backup/README.md says how to build them. One JVM runs all
jobs. With --keep, the backups that the job wrote are packed into FILE, a .tar.gz.
"""
import argparse
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from support.models.table_histories import HISTORIES, contents
from support.servers.both_engines import new_cluster

from kudu_storage.backup import backup_table, restore_table
from kudu_storage.errors import KuduStorageError

OPENED = ("java.lang", "java.lang.invoke", "java.nio", "java.net", "java.util", "sun.nio.ch", "sun.util.calendar")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--spark", type=Path, required=True)
    parser.add_argument("--class-path", required=True)
    parser.add_argument("--engine", choices=("ours", "real"), default="real")
    parser.add_argument("--keep", type=Path)
    arguments = parser.parse_args()
    command = ["java", "-XX:TieredStopAtLevel=1", *(f"--add-opens=java.base/{name}=ALL-UNNAMED" for name in OPENED),
               "-cp", f"{arguments.class_path}:{arguments.spark}/jars/*", Path(__file__).with_name("BackupJobs.java")]
    with tempfile.TemporaryDirectory() as directory, new_cluster(arguments.engine, 1) as cluster, \
            cluster.connect() as client, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                                          encoding="utf-8", cwd=directory) as spark:
        def job(kind, root, *others):
            print(kind, "--kuduMasterAddresses", cluster.master_addresses, "--rootPath", Path(directory, root), *others,
                  sep="\t", file=spark.stdin, flush=True)
            return next(line for line in spark.stdout if line.startswith("job: ")) == "job: true\n"

        for history in HISTORIES:
            check(client, history, job, Path(directory))
        if arguments.keep:
            with tarfile.open(arguments.keep, "w:gz") as archive:
                archive.add(Path(directory, "theirs"), ".")


def check(client, history, job, directory):
    """Back up each state in three ways: by the job, by us, and in turns. Print how both restore each."""
    for step, name in enumerate(history(client, history.__name__)):
        assert job("backup", "theirs", name)
        backup_table(client.table(name), directory / "ours")
        if step % 2:
            backup_table(client.table(name), directory / "in_turns")
        else:
            assert job("backup", "in_turns", name)
    wanted = contents(client.table(name))

    def outcome(restored):
        found = contents(client.table(restored))
        return ", ".join(f"other {part}" for part in wanted if found[part] != wanted[part]) or "equal"

    for root in ("theirs", "ours", "in_turns"):
        try:
            by_us = outcome(restore_table(client, directory / root, name, new_table_name=f"{name}-{root}-by-us").name)
        except KuduStorageError as error:
            by_us = f"fails: {error}"
        by_job = outcome(f"{name}-{root}") if job("restore", root, "--tableSuffix", f"-{root}", name) else "fails"
        print(f"{name:14} backups {root:9} restored by us: {by_us:12} by the job: {by_job}", flush=True)


if __name__ == "__main__":
    main()
