"""The commands that set a property of a table or a column, and `tserver set_flag_for_all`, on running clusters."""
import json
import shlex
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.commands import refusal, run_ours, succeeds
from support.real_kudu.oracle import require_kudu
from support.waiting import wait_until

from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table

pytestmark = pytest.mark.simulated_servers
COLUMNS = {"id": "int64 key", "n": "int32", "s": "string"}
HISTORY = "kudu.table.history_max_age_sec"
# A command, and what `describe` or `get_extra_configs` prints after it and did not print before.
CHANGES = [
    ("set_comment '<b>größe</b> {0} %s'", "COMMENT <b>größe</b> {0} %s\n"),
    ("clear_comment", "COMMENT \n"),
    ("column_set_default n [-7]", " - -7"),
    ("column_set_default s '[\"a b\"]'", ' - "a b"'),
    ("column_remove_default n", "INT32 NULLABLE AUTO_ENCODING DEFAULT_COMPRESSION - -,"),
    ("column_set_encoding n rle", " RLE "),
    ("column_set_compression s ZLIB", " ZLIB "),
    ("column_set_block_size s 4096", " 4096 "),
    ("column_set_comment s 'a remark'", "a remark"),
    (f"set_extra_config {HISTORY} 3600", f"{HISTORY},3600\n"),
    ("set_extra_config kudu.table.maintenance_priority 3", "kudu.table.maintenance_priority,3\n"),
    ("set_extra_config kudu.table.disable_compaction true", "kudu.table.disable_compaction,1\n"),
]
REFUSED = [
    ("set_replication_factor 2", "must be odd"), ("set_replication_factor 5", "not enough live tablet servers"),
    ("set_replication_factor x", "'x'"), ("set_replication_factor 0", "0"),
    ("set_extra_config nothing 1", "nothing"), (f"set_extra_config {HISTORY} soon", "soon"),
    ("set_comment " + "x" * 300, "longer than"), ("column_set_default nothing [1]", "Couldn't find column nothing"),
    ("column_set_default n '[\"a\"]'", "unable to parse"), ("column_set_default n [1,2]", "one default value"),
    ("column_remove_default nothing", "nothing"),
    ("column_set_encoding s RLE", "encoding"), ("column_set_encoding n ZIP", "ZIP"),
    ("column_set_compression nothing LZ4", "nothing"), ("column_set_block_size n 0", "0"),
    ("column_set_comment nothing x", "nothing"),
]


@pytest.fixture(scope="module", params=["ours", pytest.param("real", marks=pytest.mark.interop)])
def cluster(request):
    is_real = request.param == "real"
    with pytest.MonkeyPatch.context() as patch:
        if is_real:
            patch.setenv("KUDU_BIN_DIR", str(require_kudu().home))
        running = LocalCluster(3, engine=request.param, flags=["never_fsync"] * is_real,
                               master_flags=["enable_table_write_limit"] * is_real,
                               tserver_flags={"heartbeat_interval_ms": 100, "raft_heartbeat_interval_ms": 200})
    with running:
        running.is_real = is_real
        yield running


def create(cluster, name, replicas=1):
    with cluster.connect() as client:
        create_table(client, name, COLUMNS, replicas=replicas, buckets=2)


def on_table(cluster, name, command):
    action, *others = shlex.split(command)
    return ["table", action, cluster.master_addresses, name, *others]


def properties(cluster, name):
    return succeeds(*on_table(cluster, name, "describe --show_attributes --show_column_comment")).removeprefix(
        f"TABLE {name}") + succeeds(*on_table(cluster, name, "get_extra_configs --format=csv"))


def prints_as_the_real_tool(cluster, *arguments):
    ours = succeeds(*arguments)
    assert not cluster.is_real or ours == require_kudu().run(*arguments, check=True).stdout
    return ours


@pytest.mark.slow
def test_each_change_has_the_effect_that_it_has_with_the_real_tool(cluster):
    create(cluster, "changed")
    if cluster.is_real:
        create(cluster, "twin")
    now = properties(cluster, "changed")
    for command, shown in CHANGES:
        assert succeeds(*on_table(cluster, "changed", command)) == ""
        before, now = now, properties(cluster, "changed")
        assert shown in now and shown not in before, now
        if cluster.is_real:
            assert require_kudu().run(*on_table(cluster, "twin", command), check=True).stdout == ""
            assert properties(cluster, "twin") == now
    for flags, count in (("", 3), (f"--config_names=nothing,{HISTORY}", 1)):
        assert prints_as_the_real_tool(cluster, *on_table(cluster, "changed", f"get_extra_configs {flags}")).count(
            "kudu.table") == count
    succeeds(*on_table(cluster, "changed", f"set_extra_config {HISTORY} ''"))      # the real tool fails here
    assert properties(cluster, "changed") == now.replace(f"{HISTORY},3600\n", "")
    succeeds(*on_table(cluster, "changed", "set_extra_config kudu.table.maintenance_priority -2"))
    assert "kudu.table.maintenance_priority,-2\n" in properties(cluster, "changed")


def test_bad_input_changes_nothing(cluster):
    create(cluster, "kept")
    before = properties(cluster, "kept")
    for command, reason in REFUSED:
        assert reason in refusal(*on_table(cluster, "kept", command)), command
        assert not cluster.is_real or require_kudu().run(*on_table(cluster, "kept", command)).returncode == 1, command
    # The real tool stores the lowest 32 bits.
    assert "9999999999" in refusal(*on_table(cluster, "kept", "column_set_default n [9999999999]"))
    for command in ("clear_comment", "get_extra_configs", "column_remove_default n"):
        assert refusal(*on_table(cluster, "unknown", command)).startswith("Not found: ")
    assert properties(cluster, "kept") == before


@pytest.mark.slow
def test_replicas_follow_the_replication_factor(cluster):
    create(cluster, "replicated")
    for factor in (3, 1):
        assert succeeds(*on_table(cluster, "replicated", f"set_replication_factor {factor}")) == ""

        def has_followed(factor=factor):
            listed = succeeds("table", "list", cluster.master_addresses, "--tables=replicated", "--list_tablets")
            roles = [line.split()[0] for line in listed.splitlines() if line.startswith("    ")]
            return sorted(roles) == ["L"] * 2 + ["V"] * 2 * (factor - 1)

        wait_until(has_followed, f"{factor} replicas of each tablet")


def test_only_real_masters_take_write_limits(cluster):
    create(cluster, "limited")
    for kind, line in (("disk_size", "on disk size limit"), ("row_count", "live row count limit")):
        command = ("table", "set_limit", kind, cluster.master_addresses, "limited")
        assert "neither a number" in refusal(*command, "1k")
        if not cluster.is_real:
            assert "altering table limit is not supported" in refusal(*command, "5000000")
            continue
        for limit, shown in (("5000000", "5000000"), ("UNLIMITED", "-1")):
            succeeds(*command, limit)
            assert f"{line}: {shown}\n" in succeeds(*on_table(cluster, "limited", "statistics"))


def test_a_table_is_in_flight_until_its_tablets_have_leaders(cluster):
    def listed(form):
        return prints_as_the_real_tool(cluster, "table", "list_in_flight", cluster.master_addresses,
                                       f"--list_table_output_format={form}")

    def quiesce(action):
        for server in cluster.tservers:
            succeeds("tserver", "quiesce", action, server.address)

    assert (listed("pretty"), listed("json")) == ("", "{}\n")
    quiesce("start")
    with ThreadPoolExecutor(1) as pool:
        try:
            creating = pool.submit(create, cluster, "{slow}", 3)
            wait_until(lambda: "{slow}" in succeeds("table", "list_in_flight", cluster.master_addresses), "the table")
            assert " name:{slow}, num_tablets:2 num_tablets_in_flight:2 state:RUNNING\n" in listed("pretty")
            assert json.loads(listed("json")) == json.loads(listed("json_compact"))
        finally:
            quiesce("stop")
        creating.result()
    assert listed("pretty") == ""


@pytest.mark.slow
def test_a_flag_is_set_on_all_tablet_servers_that_run(cluster):
    def values(servers):
        return {succeeds("tserver", "get_flags", server.address, "--flags=scanner_ttl_ms", "--format=csv").split(",")[1]
                for server in servers}

    command = ("tserver", "set_flag_for_all", cluster.master_addresses)
    done = run_ours(*command, "scanner_ttl_ms", "70000", "--force")
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "") and values(cluster.tservers) == {"70000"}
    for change in (("nothing", "1"), ("scanner_ttl_ms", "soon", "--force"), ("fs_wal_dir", "elsewhere")):
        assert "Runtime error: Some Tablet Servers set flag failed! It was set on 0 of 3." in refusal(*command, *change)
    dead, *others = cluster.tservers
    cluster.kill(dead)
    try:
        failed = refusal(*command, "scanner_ttl_ms", "80000", "--force")
        assert f"warning: {dead.address}: Network error" in failed and "2 of 3" in failed
        assert values(others) == {"80000"}
    finally:
        cluster.restore()
