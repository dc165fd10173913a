"""What is said of a cluster's health for responses that no real cluster gives at will."""
import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from kudu_storage.cli.online.health_json import health_json
from kudu_storage.cli.online.health_text import HealthText, replica_statistics
from kudu_storage.cli.table import human_count, table_text
from kudu_storage.client.admin.checksums import (
    ChecksumSettings,
    ReplicaChecksum,
    TableChecksums,
    TabletChecksum,
    checksum_tables,
)
from kudu_storage.client.admin.health import (
    Flag,
    Report,
    ServerHealth,
    Survey,
    SurveyedServer,
    SurveyedTable,
    TabletHealth,
    Trouble,
    judge,
)
from kudu_storage.client.admin.placement import PlacedReplica, PlacedTablet
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.common.protos import message_class
from kudu_storage.schema.partition import Partition

IDS = ["s1", "s2", "s3"]


def consensus(leader: str = "s1", voters: list[str] = IDS, others: list[str] = [], term: int = 1,  # noqa: B006
              pending: bool = False) -> Any:
    reported = message_class("kudu.consensus.ConsensusStatePB")(current_term=term, leader_uuid=leader)
    reported.committed_config.opid_index = 5
    config = reported.pending_config if pending else reported.committed_config
    for uuid in (*voters, *others):
        config.peers.add(permanent_uuid=uuid.encode(), member_type=int(uuid in voters))
    return reported


def status(state: str = "RUNNING", data: str = "TABLET_DATA_READY") -> Any:
    return message_class("kudu.tablet.TabletStatusPB")(
        tablet_id="t", table_name="x", state=state, tablet_data_state=data, last_status="said last")


def surveyed(*, voters: list[str] = IDS, leader: str | None = "s1", num_replicas: int = 3) -> Survey:
    """One tablet, all is well."""
    replicas = tuple(PlacedReplica(uuid, Address(uuid, 1), uuid == leader, uuid in voters) for uuid in IDS)
    servers = {uuid: SurveyedServer(uuid, f"{uuid}:1", version="1", flags={"unusual": [], "time_source": []},
                                    has_listed_replicas=True, replicas={"t": status()},
                                    consensus={"t": consensus(leader or "")}) for uuid in IDS}
    master = SurveyedServer("m", "m:1", version="1", consensus={"0": consensus("m", ["m"])},
                            flags={"unusual": [], "time_source": []})
    table = SurveyedTable("i", "x", num_replicas, [PlacedTablet("t", Partition((), b"", b""), replicas)])
    return Survey([master], servers, tables=[table])


def only_tablet(survey: Survey) -> tuple[TabletHealth, str]:
    report = judge(survey)
    (tablet,) = report.tablets
    assert report.tables[0].health is tablet.health
    assert (report.result is None) is (tablet.health is TabletHealth.HEALTHY)
    return tablet.health, tablet.reason


def test_a_tablet_is_healthy_when_all_replicas_agree() -> None:
    assert only_tablet(surveyed()) == (TabletHealth.HEALTHY, "")


def test_a_tablet_with_copies_in_flight_is_reported_as_recovering() -> None:
    survey = surveyed()
    survey.tablet_servers["s2"].replicas["t"] = status("INITIALIZED", "TABLET_DATA_COPYING")
    survey.tablet_servers["s3"].replicas.clear()
    assert only_tablet(survey) == (TabletHealth.RECOVERING, "1 on-going tablet copies")


def test_a_majority_separates_under_replicated_from_unavailable() -> None:
    survey = surveyed()
    survey.tablet_servers["s2"].replicas["t"] = status("FAILED")
    assert only_tablet(survey) == (TabletHealth.UNDER_REPLICATED, "1 replica(s) not RUNNING")
    survey.tablet_servers["s3"].has_listed_replicas = False
    assert only_tablet(survey) == (TabletHealth.UNAVAILABLE, "2 replica(s) not RUNNING")


def test_too_few_voters_and_a_missing_leader_are_reported() -> None:
    assert only_tablet(surveyed(num_replicas=5)) == (
        TabletHealth.UNDER_REPLICATED, "configuration has 3 replicas vs desired 5")
    assert only_tablet(surveyed(leader=None)) == (TabletHealth.UNAVAILABLE, "expected one LEADER replica")


@pytest.mark.parametrize("reported", [
    consensus("s2"), consensus(voters=["s1", "s2"]), consensus(voters=["s1"], others=["s2"]),
    consensus(voters=["s1", "s2"], pending=True)])
def test_a_replica_that_has_other_members_is_a_conflict(reported: Any) -> None:
    survey = surveyed()
    survey.tablet_servers["s3"].consensus["t"] = reported
    assert only_tablet(survey) == (TabletHealth.CONSENSUS_MISMATCH,
                                   "1 replicas' active configs disagree with the leader master's")


def test_the_matrix_marks_leaders_and_those_that_do_not_vote() -> None:
    survey = surveyed(voters=["s1", "s2"], num_replicas=2)
    survey.tablet_servers["s2"].consensus["t"] = consensus("s2", ["s2", "s9"], ["s3"], term=4, pending=True)
    del survey.tablet_servers["s3"].consensus["t"]
    text = HealthText(judge(survey), form="csv").text(["TABLET_SUMMARIES"])
    assert "  D = s9\n" in text and "s3 (s3:1): RUNNING [NONVOTER]\n" in text
    assert ("The consensus matrix is:\nmaster,A*  B   C~      ,,,Yes\nA,A*  B   C       ,1,5,Yes\n"
            "B,    B*  C~  D   ,4,,No\nC,[config not available],,,\n\n") in text


def test_a_replica_that_is_not_running_shows_its_last_status() -> None:
    survey = surveyed()
    survey.tablet_servers["s2"].replicas["t"] = status("FAILED")
    survey.tablet_servers["s3"].replicas.clear()
    text = HealthText(judge(survey), colored=True).text(["TABLET_SUMMARIES"])
    assert "is \x1b[31munavailable\x1b[m: 2 replica(s) not RUNNING" in text
    assert "\x1b[33mnot running\x1b[m\n    State:       \x1b[34mFAILED\x1b[m\n" in text
    assert "Last status: \x1b[34msaid last\x1b[m" in text and "s3 (s3:1): \x1b[33mmissing\x1b[m\n" in text


def test_masters_that_see_different_leaders_are_an_error() -> None:
    survey = surveyed()
    survey.masters.append(SurveyedServer("n", "n:1", consensus={"0": consensus("n", ["m"])}))
    report = judge(survey)
    assert str(report.errors[0]) == "Corruption: master consensus error: there are master consensus conflicts"
    assert health_json(report)["master_consensus_conflict"] is True
    assert "The consensus matrix is" in HealthText(report).text(["MASTER_SUMMARIES"])


def test_flags_that_differ_are_warnings() -> None:
    survey = surveyed()
    survey.tablet_servers["s2"].flags["time_source"] = [Flag("time_source", "ntp")]
    survey.tablet_servers["s2"].flags["unusual"] = [Flag("secret", "1", "hidden")]
    del survey.tablet_servers["s3"].flags["unusual"]
    survey.tablet_servers["s3"].version = "2"
    report = judge(survey)
    assert report.result is None
    assert [warning.message for warning in report.warnings] == [
        "Some tablet servers have unsafe, experimental, or hidden flags set",
        "tserver unusual flags check error: 1 of 3 tservers were not available to retrieve unusual flags",
        "Different tablet servers have different settings for same flags of checked category 'time_source'",
        "version check error: not all servers are running the same version: 2 different versions were seen",
        "Same flags have different values between masters and tablet servers for at least one checked flag category"]


def test_a_wrong_or_unauthorized_server_is_an_error() -> None:
    survey = surveyed()
    survey.tablet_servers["s2"].health = ServerHealth.WRONG_SERVER_UUID
    survey.tablet_servers["s2"].trouble = Trouble(statuses.REMOTE_ERROR, "another")
    assert str(judge(survey).result) == "Runtime error: ksck discovered errors"
    survey.tablet_servers["s2"].health = ServerHealth.UNAUTHORIZED
    assert str(judge(survey).result) == "Not authorized: re-run ksck with administrator privileges"


# -- checksums ---------------------------------------------------------------------------------------------------------
def test_differing_checksums_are_a_mismatch_and_missing_ones_are_not() -> None:
    well = {uuid: ReplicaChecksum(f"{uuid}:1", 7) for uuid in IDS}
    lost = ReplicaChecksum("s3:1", 0, Trouble(statuses.TIMED_OUT, "too late"))
    assert not TabletChecksum(well | {"s3": lost}).has_mismatch
    different = TabletChecksum(well | {"s2": ReplicaChecksum("s2:1", 8), "s3": lost})
    assert different.has_mismatch
    text = HealthText(judge(surveyed()), TableChecksums(99, {"x": {"t": different}})).text(["CHECKSUM_RESULTS"])
    assert text.startswith("Checksum Summary\nUsing snapshot timestamp: 99\n-----------------------\nx\n")
    assert "T t P s3 (s3:1): Error: Timed out: too late\n>> Mismatch found in table x tablet t\n" in text


class SilentServers:
    """Servers that take a call and never respond."""

    def proxy(self, address: Address, service: str) -> SilentServers:
        return self

    async def call(self, method: str, request: Any, options: Any) -> Any:
        if method == "ServerClock":
            return SimpleNamespace(message=message_class("kudu.server.ServerClockResponsePB")(timestamp=5))
        await asyncio.Event().wait()


@pytest.mark.parametrize(("settings", "word"), [
    (ChecksumSettings(timeout_s=0.05), "complete within the timeout"),
    (ChecksumSettings(idle_timeout_s=0.05), "make progress within the idle timeout")])
def test_checksums_that_never_arrive_time_out(settings: ChecksumSettings, word: str) -> None:
    looks = []
    found: Any = asyncio.run(checksum_tables(SimpleNamespace(servers=SilentServers()), surveyed(), settings,    # type: ignore[arg-type]
                                             lambda progress, is_done: looks.append(is_done)))
    assert found.trouble.code == statuses.TIMED_OUT and word in found.trouble.message
    assert "0 out of 3" in found.trouble.message and not any(looks) and looks


# -- numbers -----------------------------------------------------------------------------------------------------------
def test_servers_with_far_more_or_fewer_replicas_than_others_are_named() -> None:
    counts = [("a", "a:1", 0), *((f"b{i}", f"b{i}:1", 10) for i in range(6)), ("c", "c:1", 30)]
    text = replica_statistics(counts, lambda headers, rows: table_text(headers, rows, "csv"), with_all=False)
    assert "Big,c,c:1,30\nSmall,a,a:1,0\n" in text


@pytest.mark.parametrize(("number", "text"), [(0, "0"), (999, "999"), (1000, "1.00k"), (12_345_678, "12.35M"),
                                              (2_000_000_000, "2.00B")])
def test_counts_are_abbreviated(number: int, text: str) -> None:
    assert human_count(number) == text


def test_an_empty_cluster_has_no_findings() -> None:
    report = judge(Survey(surveyed().masters))
    assert isinstance(report, Report) and report.result is None
    assert "The cluster doesn't have any matching tables" in HealthText(report).text()
    assert "errors" not in health_json(report) and health_json(report)["count_summaries"][0]["tablets"] == 0
