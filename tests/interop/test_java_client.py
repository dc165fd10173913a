"""Kudu's Java client under a real master, with only our tablet servers. JavaClient.java compares the rows."""
import subprocess
from pathlib import Path

from support.real_kudu.oracle import KuduBinaries, MiniCluster


def test_the_java_client_writes_scans_alters_and_goes_on_through_a_kill(kudu: KuduBinaries, tmp_path: Path) -> None:
    command, errors = kudu.java_command(Path(__file__).with_name("JavaClient.java")), tmp_path / "java.log"
    steps = []
    with (MiniCluster(kudu, tmp_path, tservers=0, ours=3, tserver_flags=["--flush_threshold_secs=1"]) as cluster,
          errors.open("w") as log,
          subprocess.Popen([*command, cluster.master_address], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                           stderr=log, text=True) as java):
        try:
            for step, *uuid in map(str.split, java.stdout):
                steps.append(step)
                if step == "kill":
                    [serving] = [server for server in cluster.ours if [server.uuid] == uuid]
                    serving.kill()
                    print(file=java.stdin, flush=True)
        finally:
            java.kill()
    assert steps == ["writes", "tokens", "modes", "predicates", "history", "alterations", "kill", "failover"], \
        errors.read_text()[-4000:]
    assert not [server.log_text() for server in cluster.ours if "Traceback" in server.log_text()]
