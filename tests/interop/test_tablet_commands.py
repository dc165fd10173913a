"""`kudu-storage tablet ...` beside the real tool, on tablets whose replicas move about."""
import json
from collections.abc import Iterator

import pytest
from support.commands import Ended, both, run_ours
from support.real_kudu.oracle import KuduBinaries, MiniCluster
from support.waiting import Seldom, wait_until

TABLE = {"schema": {"columns": [{"column_name": "id", "column_type": "INT64"}], "key_column_names": ["id"]}}


@pytest.fixture(scope="module")
def cluster(kudu: KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MiniCluster]:
    """`single` and `triple` have as many replicas."""
    with MiniCluster(kudu, tmp_path_factory.mktemp("cluster"), tservers=3) as running:
        for name, count in (("single", 1), ("triple", 3)):
            made = run_ours("table", "create", running.master_address,
                            json.dumps(TABLE | {"table_name": name, "num_replicas": count}))
            assert made.returncode == 0, made.stderr
        running.wait_healthy()
        yield running


def placed(cluster: MiniCluster, table: str) -> tuple[str, dict[str, str]]:
    """A table's one tablet, and L, V or N by its servers."""
    entry = json.loads(run_ours("table", "list", cluster.master_address, f"-tables={table}", "-list_tablets",
                                "-list_table_output_format=json").stdout)["tables"][0]["tablet_with_partition"][0]
    return entry["tablet_id"], {replica["uuid"]: replica["role"] for replica in entry["replica_info"]}


def leader(cluster: MiniCluster, table: str) -> str | None:
    return next((uuid for uuid, role in placed(cluster, table)[1].items() if role == "L"), None)


def on_tablet(cluster: MiniCluster, table: str, command: str, *arguments: str) -> Ended:
    return run_ours("tablet", *command.split(), cluster.master_address, placed(cluster, table)[0], *arguments)


@pytest.mark.parametrize("form", ["pretty", "csv", "json"])
def test_tablet_info_matches_the_real_tool(cluster: MiniCluster, form: str) -> None:
    ids = ",".join(placed(cluster, table)[0] for table in ("triple", "single"))
    theirs, ours = both(cluster, "tablet", "info", "MASTERS", f"{ids},nope", f"-format={form}")
    assert ours == theirs and ours.stdout.count("triple") == 3 and ours.stdout.count("single") == 1


@pytest.mark.parametrize("arguments", [
    ("leader_step_down", "MASTERS", "nope"), ("leader_step_down", "MASTERS", "TRIPLE", "-new_leader_uuid=nope"),
    ("leader_step_down", "MASTERS", "TRIPLE", "-current_leader_uuid=nope"),
    ("leader_step_down", "MASTERS", "TRIPLE", "-new_leader_uuid=LEADER"),
    ("change_config", "add_replica", "MASTERS", "TRIPLE", "nope", "VOTER"),
    ("change_config", "add_replica", "MASTERS", "nope", "LEADER", "VOTER"),
    ("change_config", "add_replica", "MASTERS", "TRIPLE", "LEADER", "VOTER"),
    ("change_config", "change_replica_type", "MASTERS", "TRIPLE", "nope", "VOTER"),
    ("change_config", "remove_replica", "MASTERS", "TRIPLE", "nope"),
    ("change_config", "remove_replica", "MASTERS", "TRIPLE", "LEADER"),
    ("change_config", "move_replica", "MASTERS", "TRIPLE", "LEADER", "nope"),
    ("change_config", "move_replica", "MASTERS", "TRIPLE", "LEADER", "LEADER"),
], ids=" ".join)
def test_invalid_requests_fail_as_with_the_real_tool(cluster: MiniCluster, arguments: tuple[str, ...]) -> None:
    tablet, _ = placed(cluster, "triple")
    leading = wait_until(lambda: leader(cluster, "triple"), "a leader")
    given = [argument.replace("TRIPLE", tablet).replace("LEADER", leading) for argument in arguments]
    theirs, ours = both(cluster, "tablet", *given)
    assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout)
    assert ours.stderr.partition(":")[0] == theirs.stderr.partition(":")[0]


@pytest.mark.parametrize("flags", [(), ("--abrupt",)], ids=str)
def test_step_down_makes_another_replica_the_leader(cluster: MiniCluster, flags: tuple[str, ...]) -> None:
    before = wait_until(lambda: leader(cluster, "triple"), "a leader")
    assert on_tablet(cluster, "triple", "leader_step_down", *flags) == Ended(0, "", "")
    again = Seldom(2)

    def has_another_leader() -> bool:
        if (found := leader(cluster, "triple")) == before and flags and again.is_due():     # It may win the election.
            on_tablet(cluster, "triple", "leader_step_down", *flags)
        return found not in (None, before)

    again.is_due()
    wait_until(has_another_leader, "another leader")


def test_step_down_makes_the_chosen_replica_the_leader(cluster: MiniCluster) -> None:
    before = wait_until(lambda: leader(cluster, "triple"), "a leader")
    chosen = next(uuid for uuid in placed(cluster, "triple")[1] if uuid != before)
    assert on_tablet(cluster, "triple", "leader_step_down", f"-new_leader_uuid={chosen}",
                     f"-current_leader_uuid={before}") == Ended(0, "", "")
    wait_until(lambda: leader(cluster, "triple") == chosen, "the chosen one to lead")


def test_replicas_are_added_promoted_and_removed(cluster: MiniCluster) -> None:
    _, at = placed(cluster, "single")
    other = next(server.uuid for server in cluster.tservers if server.uuid not in at)

    def keep_excess(value: str) -> None:        # the master would remove a replica that nobody needs
        done = run_ours("master", "set_flag", cluster.master_address, "catalog_manager_evict_excess_replicas", value,
                        "--force")
        assert done == Ended(0, "", "")

    keep_excess("false")
    for command, arguments, role in (("add_replica", ["NON_VOTER"], "N"), ("change_replica_type", ["voter"], "V"),
                                     ("remove-replica", [], None)):
        assert on_tablet(cluster, "single", f"change-config {command}", other, *arguments) == Ended(0, "", "")
        wait_until(lambda role=role: placed(cluster, "single")[1].get(other) == role, command)
    keep_excess("true")


def test_a_replica_moves_though_it_leads(cluster: MiniCluster) -> None:
    """There by ours, back by the real tool."""
    tablet, at = placed(cluster, "single")
    home = next(iter(at))
    away = next(server.uuid for server in cluster.tservers if server.uuid != home)
    assert on_tablet(cluster, "single", "change_config move_replica", home, away) == Ended(0, "", "")
    assert list(placed(cluster, "single")[1]) == [away]
    cluster.wait_healthy()
    cluster.binaries.run("tablet", "change_config", "move_replica", cluster.master_address, tablet, away, home,
                         check=True)
    assert list(placed(cluster, "single")[1]) == [home]
