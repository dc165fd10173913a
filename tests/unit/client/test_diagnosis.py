"""The doctor's diagnosis of made-up surveys, and how it is printed."""
import random
import subprocess
from dataclasses import replace

import pytest

from kudu_storage.cli.online.doctor import command_line, findings_text
from kudu_storage.client.admin.advice import Command
from kudu_storage.client.admin.decommission import _crowded_count
from kudu_storage.client.admin.doctor.catalog import missing_tablet_count
from kudu_storage.client.admin.doctor.diagnosis import diagnose
from kudu_storage.client.admin.doctor.findings import Evidence
from kudu_storage.client.admin.health import (
    TIME_SOURCE,
    UNUSUAL,
    Flag,
    Quiescing,
    ServerHealth,
    Survey,
    SurveyedServer,
    SurveyedTable,
    Trouble,
    judge,
)
from kudu_storage.client.admin.placement import PlacedReplica, PlacedTablet
from kudu_storage.client.admin.rebalancing.replicas import Goals
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.schema.partition import Partition

REFUSED = Trouble(statuses.NETWORK_ERROR, "connection refused")
UNSAFE = {"remote_replica unsafe_change_config", "tablet unsafe_replace_tablet"}


def consensus(voters, leader):
    return pb.ConsensusStatePB(current_term=1, leader_uuid=leader, committed_config={"opid_index": 1, "peers": [
        {"permanent_uuid": uuid.encode(), "member_type": "VOTER", "last_known_addr": {"host": uuid, "port": 1}}
        for uuid in voters]})


def server(uuid, **fields):
    return SurveyedServer(uuid, f"{uuid}:1", version="1", **fields,
                          flags={UNUSUAL: [], TIME_SOURCE: [Flag("time_source", "system")]})


class Made:
    """A healthy cluster, whose servers are named by letters, and ways to break it."""

    def __init__(self, servers="abcd", voters="abc", tablet_count=1, factor=3, masters="m", name="t"):
        self.servers = {uuid: server(uuid, has_listed_replicas=True) for uuid in servers}
        placed = tuple(PlacedReplica(uuid, Address(uuid, 1), uuid == voters[0], True) for uuid in voters)
        tablets = [PlacedTablet(f"t{n}", Partition.from_pb(pb.PartitionPB()), placed) for n in range(tablet_count)]
        self.survey = Survey([server(uuid, consensus={"0" * 32: consensus(masters, masters[0])}) for uuid in masters],
                             self.servers, tables=[SurveyedTable("id", name, factor, tablets)])
        for uuid in voters:
            self.servers[uuid].consensus = dict.fromkeys((one.id for one in tablets), consensus(voters, voters[0]))
            self.replicas(uuid, "RUNNING")

    def replicas(self, uuid, state, data_state="READY"):
        self.servers[uuid].replicas = {one.id: pb.TabletStatusPB(
            state=state, tablet_data_state=f"TABLET_DATA_{data_state}", last_status="its status")
            for one in self.survey.tables[0].tablets}
        return self

    def down(self, uuids, health=ServerHealth.UNAVAILABLE):
        for uuid in uuids:
            self.servers[uuid] = SurveyedServer(uuid, f"{uuid}:1", health=health, trouble=REFUSED)
        return self

    def without_leader(self):
        for one in self.servers.values():
            one.consensus = {tablet: consensus("abc", "") for tablet in one.consensus}
        return self

    def findings(self, **logs):
        return diagnose(Evidence(judge(self.survey), {("t0", uuid): OpId(*last) for uuid, last in logs.items()}))

    def said(self, **logs):
        return " ".join(findings_text(self.findings(**logs)).split())

    def commands(self, **logs):
        return [command_line(command).removeprefix("kudu-storage ") for finding in self.findings(**logs)
                for step in finding.steps for command in step.commands]


def test_a_healthy_cluster_has_no_finding():
    assert Made().said() == "The cluster is healthy."


def test_a_dead_server_with_a_thousand_replicas_is_one_short_finding():
    made = Made(tablet_count=1000).down("b")
    [finding] = made.findings()
    assert len(finding.tablets) == 1000 and len(made.said()) < 1000
    assert "re-replicates 1,000 tablets by itself once the lost server has been silent for 300 s" in made.said()
    assert made.commands() == ["tserver unregister m:1 b --force_unregister_live_tserver"]


def test_the_longest_log_is_that_of_the_latest_term_and_is_never_guessed():
    made = Made("abcde", "abcde", factor=5).down("abc")
    assert made.commands(d=(1, 90), e=(2, 7))[-1] == "remote_replica unsafe_change_config e:1 t0 d e"
    assert made.commands(d=(2, 8), e=(2, 7))[-1] == "remote_replica unsafe_change_config d:1 t0 d e"
    assert "loses nothing" in made.findings(d=(2, 8), e=(2, 7))[-1].steps[0].text
    assert "unsafe_change_config" not in made.said(d=(1, 90))
    assert "unsafe_change_config" not in made.replicas("e", "BOOTSTRAPPING").said(d=(1, 90))


def test_the_rows_of_a_non_voter_are_saved_before_a_configuration_is_forced():
    made = Made(voters="abcd").down("ab")
    [tablet] = made.survey.tables[0].tablets
    made.survey.tables[0].tablets = [replace(tablet, replicas=(
        *tablet.replicas[:3], PlacedReplica("d", Address("d", 1), False, False)))]
    assert made.commands(c=(1, 5))[-2:] == ["remote_replica dump d:1 t0",
                                            "remote_replica unsafe_change_config c:1 t0 c"]


def changed(made, change):
    change(made)
    return made


def stop(made):
    made.survey.stopped_by = REFUSED


def quiescing(made):
    for one in made.without_leader().servers.values():
        one.quiescing = Quiescing(True, 0, 0)


@pytest.mark.parametrize(("made", "expected"), [
    (Made().down("abc"), "tablet unsafe_replace_tablet m:1 t0"),
    (Made().down("b", ServerHealth.WRONG_SERVER_UUID), "replaced by a server with another UUID"),
    (changed(Made(), lambda made: made.servers.pop("b")), "b (b:1) is not registered"),
    (changed(Made().down("b"), lambda made: made.survey.states.update(b="MAINTENANCE_MODE")), "exit_maintenance m:1 b"),
    (changed(Made().down("b"), lambda made: made.survey.states.update(b="M")), "300 s and has left maintenance mode"),
    (changed(Made(voters="ab"), lambda made: made.survey.states.update(c="M", d="M")), "exit_maintenance m:1 d"),
    (Made("abc").down("b"), "table set_replication_factor m:1 t 1"),
    (Made(voters="ab"), "re-replicates 1 tablet by itself within seconds"),
    (Made().replicas("b", "FAILED"), "remote_replica delete b:1 t0 'the replica has failed'"),
    (Made().replicas("b", "FAILED").replicas("c", "FAILED"), "Repair the disks of tablet server b"),
    (Made().replicas("b", "BOOTSTRAPPING"), "still bootstrapping"),
    (Made().replicas("b", "INITIALIZED", "COPYING"), "being copied to tablet server b"),
    (Made().replicas("b", "STOPPED", "TOMBSTONED"), "leaders start tablet copies"),
    (changed(Made().down("bc"), lambda made: made.servers["a"].consensus.update(t0=consensus("a", ""))),
     "Do not force"),
    (Made().without_leader(), "when an election ends"),
    (changed(Made(), quiescing), "tserver quiesce stop c:1"),
    (changed(Made(), lambda made: made.servers["b"].consensus.update(t0=consensus("abd", "a"))), "do not agree"),
    (changed(Made(), lambda made: (setattr(made.servers["a"], "clock_offset_us", (0, 0)),
                                   setattr(made.servers["b"], "clock_offset_us", (10**8, 10**8)))), "with NTP"),
    (changed(Made(masters="mno"), lambda made: made.survey.masters[1].consensus.update(
        {"0" * 32: consensus("mno", "n")})), "masters do not agree"),
    (changed(Made(masters="mn"), lambda made: made.survey.masters.append(server("x"))), "cluster doctor m:1,n:1"),
    (changed(Made(masters="mno"), lambda made: (made.survey.masters.pop(), stop(made))), "cluster doctor m:1,n:1,o:1"),
    (changed(Made(), stop), "cannot list the cluster's servers"),
    (changed(Made(), lambda made: (setattr(made.survey.masters[0], "trouble", REFUSED), stop(made))),
     "master unsafe_rebuild"),
], ids=lambda value: value if isinstance(value, str) else "")
def test_each_error_has_its_advice(made, expected):
    assert expected in made.said() and "The cluster is not healthy" in made.said()


def test_an_unauthorized_user_gets_no_finding_of_lost_servers():
    made = Made().down("abc", ServerHealth.UNAUTHORIZED)
    assert "--superuser_acl" in made.said() and made.commands() == []
    assert made.said().rstrip().endswith("The cluster's health is unknown.")


@pytest.mark.parametrize(("kind", "expected"), [
    ("server_not_trusted", "do not trust the certificate of b:1: why"), ("token_refused", "tokens are rejected by b:1"),
    ("tls_required", "agree on encryption")])
def test_the_user_is_not_blamed_for_a_connection_that_fails_for_another_reason(kind, expected):
    made = Made().down("b")
    made.servers["b"].trouble, made.servers["b"].error_kind = Trouble(statuses.NOT_AUTHORIZED, "why"), kind
    assert expected in made.said() and "superuser" not in made.said() and made.commands() == []


def located(locations, voters="abc"):
    made = Made("abcdefg"[:len(locations)], voters, factor=len(voters))
    for one, location in zip(made.servers.values(), locations, strict=True):
        one.location = f"/{location}"
    return made


def test_a_majority_in_one_location_is_an_error_unless_it_is_accepted():
    for made in (located("xyzx"), located("xxxx"), located("xxyz", "a"), located("xxyyz", "abcde")):
        assert made.findings() == []
    assert located("xxyz").commands() == ["cluster rebalance m:1"]
    made = located("xxy")
    assert "with the location /x" in made.said() and "not healthy" in made.said() and made.commands() == []
    assert [one.is_warning for one in diagnose(Evidence(judge(made.survey)), check_locations=False)] == [True]


def on_machines(names, locations=None):
    made = located(locations or "x" * len(names))
    for one, name in zip(made.servers.values(), names, strict=True):
        one.machine = name.strip()
    return made


def test_two_voters_on_one_machine_are_an_error():
    assert on_machines("pqrp").findings() == on_machines("  pp").findings() == []
    made = on_machines("ppqr")
    assert "on the machine p" in made.said() and "not healthy" in made.said()
    assert made.commands() == ["cluster rebalance m:1"]
    assert "Too few machines" in on_machines("ppqq").said() and on_machines("ppqq").commands() == []


def test_a_location_with_one_machine_counts_for_one_replica():
    made = located("xxxyyzz", "abcdf")
    assert made.commands() == ["cluster rebalance m:1"]
    for one, name in zip(made.servers.values(), "pqrsstt", strict=True):
        one.machine = name
    assert "with the location /x" in made.said() and made.commands() == []


def test_a_server_without_a_machine_name_beside_one_that_has_it_gets_a_warning():
    made = on_machines("pqr ")
    made.servers["d"].address = "a:2"
    assert "--machine_name=p" in made.said() and [one.is_warning for one in made.findings()] == [True]


@pytest.mark.parametrize(("locations", "ignored", "count"), [
    ("xyzx", "", 1), ("xyzz", "", 0), ("xyzw", "", 0), ("xyzz", "d", 1), ("xxxx", "", 0)])
def test_a_decommission_knows_beforehand_that_it_will_crowd_a_location(locations, ignored, count):
    assert _crowded_count(judge(located(locations).survey), Goals(set(ignored), {"c"})) == count


def test_the_minority_of_a_forgotten_tablet_is_a_warning_and_a_majority_an_error():
    made = Made()
    for uuid, expected in (("a", "Warning: The masters' catalog does not have"), ("b", "Error: The masters' catalog")):
        made.servers[uuid].replicas["old"] = pb.TabletStatusPB(table_name="gone")
        made.servers[uuid].consensus["old"] = consensus("abc", "")
        assert findings_text(diagnose(Evidence(judge(made.survey), unknown_tablets={"old"}))).startswith(expected)


@pytest.mark.parametrize(("buckets", "count"), [((0, 1, 2), 0), ((0, 1), 1), ((1,), 2)])
def test_hash_buckets_without_a_tablet_are_counted(buckets, count):
    tablets = [PlacedTablet(str(bucket), Partition((bucket,), bucket.to_bytes(4) + start, b""), ())
               for bucket in buckets for start in (b"", b"later range")]
    hashed = pb.PartitionSchemaPB(hash_schema=[{"columns": [{"name": "k"}], "num_buckets": 3}])
    table = SurveyedTable("id", "t", 3, tablets, [pb.ColumnSchemaPB(name="k", type="INT64", is_key=True)], None, hashed)
    assert missing_tablet_count(table) == 2 * count


def test_warnings_name_the_servers_and_leave_the_cluster_healthy():
    made = Made()
    made.servers["a"].flags[UNUSUAL] = [Flag("never_fsync", "true", "unsafe")]
    made.servers["b"].flags[TIME_SOURCE] = [Flag("time_source", "builtin")]
    made.servers["c"].version = "2"
    made.servers["d"].flags = {}
    said = made.said()
    for expected in ("set on a:1: --never_fsync=true", "but not on b:1", "with --time_source=system",
                     "2 on tserver@c:1", "flags of d:1 could not be read", "The cluster is healthy."):
        assert expected in said


@pytest.mark.slow
def test_any_mix_of_faults_is_an_error_exactly_when_ksck_says_so():
    rng = random.Random(1)
    faults = [lambda made, uuid: made.down(uuid), lambda made, uuid: made.replicas(uuid, "FAILED"),
              lambda made, uuid: made.replicas(uuid, "BOOTSTRAPPING"), lambda made, uuid: made.without_leader(),
              lambda made, uuid: made.replicas(uuid, "INITIALIZED", "COPYING"),
              lambda made, uuid: made.servers[uuid].replicas.clear(), lambda made, uuid: made.servers.pop(uuid)]
    for _ in range(500):
        made = Made("abcde", "abcde"[:rng.randint(1, 5)], factor=rng.choice([1, 3, 5]))
        for uuid in rng.sample("abcde", rng.randint(0, 4)):
            rng.choice(faults)(made, uuid)
        report = judge(made.survey)
        errors = [one for one in made.findings(**dict.fromkeys("abcde", (1, 1))) if not one.is_warning]
        assert bool(errors) == bool(report.errors)
        assert any(finding.tablets for finding in errors) == bool(report.tablets[0].reason)
        for finding in errors:
            assert finding.steps and not UNSAFE & {command.name for command in finding.steps[0].commands}


@pytest.mark.parametrize("name", ["it's", "$(touch x) `y`; z", "a\n      kudu-storage evil", "\x1b[2J\\é'", "--force"])
def test_names_are_printed_literally(name, tmp_path):
    line = command_line(Command("table", [name], ["--flag"]), ["--jwt_file=a b"])
    echoed = subprocess.run(["bash", "-c", f"kudu-storage() {{ printf '%s\\0' \"$@\"; }}; {line}"], cwd=tmp_path,
                            capture_output=True, check=True).stdout.decode().split("\0")[1:-1]
    flags = ["--flag", "--jwt_file=a b"]
    assert echoed == ([*flags, "--", name] if name.startswith("-") else [name, *flags])
    lines = findings_text(Made("abc", name=name).down("b").findings()).split("\n")
    assert all(map(str.isprintable, lines)) and sum(line.startswith(" " * 6) for line in lines) == 2


@pytest.mark.parametrize(("keyed", "keyless", "expected"), [
    ("", "", []), ("abcdm", "", []), ("abcd", "", ["on for 4 servers, but not for m:1."]),
    ("bm", "d", ["but not for a:1 and c:1.", "protects nothing on d:1,"])])
def test_encryption_that_leaves_data_unprotected_is_a_warning(keyed, keyless, expected):
    flags = {uuid: set() for uuid in "abcdm"} | {uuid: {"encrypt_data_at_rest"} for uuid in keyless} | {
        uuid: {"encrypt_data_at_rest", "encryption_key_cmd"} for uuid in keyed}
    findings = diagnose(Evidence(judge(Made().survey), encryption_flags=flags))
    assert all(one.is_warning and text in one.cause for one, text in zip(findings, expected, strict=True))
