"""The doctor's findings about servers that respond: their disks, certificates and states. Pure."""
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from kudu_storage.client.admin.advice import Command, Step, listed
from kudu_storage.client.admin.doctor.findings import Evidence, Finding, tables_named
from kudu_storage.client.admin.doctor.scrubs import scrub_findings
from kudu_storage.client.admin.doctor.security import POLICY_FLAG
from kudu_storage.client.admin.health import SurveyedServer
from kudu_storage.common.certificate_expiry import expiry_warning
from kudu_storage.common.protos import pb

_RENEW_CERTIFICATE: Final = Step("Replace the certificate's file on those servers. They reload it by themselves.")
_NEW_CA: Final = Step("The leader master renews it when half of --ipki_ca_cert_expiration_seconds is left, unless it "
                      "runs Apache Kudu or kudu-storage up to 0.3.0. Set that flag to more than 60 days.")


def server_findings(evidence: Evidence) -> Iterator[Finding]:
    survey = evidence.report.survey
    for server in evidence.servers.values():
        if server.trouble is None:
            yield from _disks(evidence, server, evidence.health.get(server.uuid, pb.CheckHealthResponsePB()))
        if server.trouble is None and server.is_quiescing:
            tablets = evidence.voted_on(server.uuid)
            yield Finding(f"{evidence.named(server.uuid)} is quiescing, so it rejects scans, and cannot "
                          "take over from a leader that fails.", [
                Step("Unless you are about to stop it, let it serve again:",
                     [Command("tserver quiesce stop", [server.address])])], tablets, is_warning=not tablets)
        if server.trouble is None and server.uuid in survey.states:
            yield Finding(f"{evidence.named(server.uuid)} is in maintenance mode, so it gets no new "
                          "replicas, and its own are not re-replicated if it fails.", [
                Step("When the maintenance is over, end it:",
                     [Command("tserver state exit_maintenance", [evidence.masters, server.uuid])])], is_warning=True)
    yield from scrub_findings(evidence)
    yield from _certificates(evidence)
    yield from _failed_reloads(evidence)
    if any(health.cluster_ca.previous_certificate for health in evidence.health.values()):
        yield Finding("A rotation of the cluster's CA is unfinished, so servers still trust the previous CA.", [
            Step("Finish it:", [Command("cluster rotate_ca", [evidence.masters], ["--finish"])])], is_warning=True)


def _disks(evidence: Evidence, server: SurveyedServer, health: pb.CheckHealthResponsePB) -> Iterator[Finding]:
    """A master may use its reserve. The replicas in a failed directory have findings of their own."""
    name, tablets = evidence.named(server.uuid), evidence.voted_on(server.uuid)
    if health.space_shortage:
        is_master = server.uuid not in evidence.report.survey.tablet_servers
        effect = "cannot change the catalog once the disk is full" if is_master else "accepts no writes or new replicas"
        yield Finding(f"{name} is out of disk space, and {effect}: {health.space_shortage}.", [
            Step("Free some space on that disk, or enlarge it. The server resumes by itself."),
            Step("To gain time, lower the reserve with `set_flag`. Dropping tables or range partitions still works.")],
            tablets, is_warning=not tablets)
    if health.directory_failures:
        yield Finding(f"{name} has a data directory that has failed: {health.directory_failures[0].rstrip('.')}.", [
            Step("Replace the disk or take it out of --fs_data_dirs, and restart the server. First check that the "
                 "cluster can do without it:", [Command("cluster ok_to_stop", [evidence.masters, server.address])])],
            is_warning=True)
    if unfilled := set(health.unfilled_tablet_ids):
        yield Finding(f"{name} has replicas that have lost acknowledged operations, and wait for a voter that may "
                      "have them.", [
            Step("Get all their voters to run. The one with the longest log then leads."),
            Step("With --log_force_fsync_all=false, a majority goes on by itself once the others have been silent "
                 f"for {evidence.failed_after_s} s."),
            Step("If the others are lost for good, run `kudu-storage remote_replica unsafe_change_config` on the "
                 "survivor with the longest log. Writes that it lacks are lost.")],
            [tablet for tablet in tablets if tablet.id in unfilled])
    if tails := [copy for copy in health.set_aside if copy.rpartition("/")[0].endswith(".tail")]:
        yield Finding(f"{name} has set aside unsynced WAL entries that followed a hole, as after a power loss, and "
                      f"that their tablets may lack: {listed(tails)}.", [
            Step("Check that the last writes before that restart are there, and delete the directories.")],
            is_warning=True)
    if copies := [copy for copy in health.set_aside if copy not in tails]:
        yield Finding(f"{name} has set aside the files of replicas that were corrupt or were evicted, and that may "
                      f"have the only copy of some rows: {listed(copies)}.", [
            Step("On that machine, read each directory with `replay --include-pending --out`, and write the rows "
                 "that their table lacks again."),
            Step("Then delete the directory. The server does not use it.")], is_warning=True)
    if health.archive_failure:
        yield Finding(f"{name} cannot archive the WAL segments of {health.archive_failure_count} of its replicas, so "
                      f"their WALs grow: {health.archive_failure.rstrip('.')}.", [
            Step("Make its --log_archive_dir writable again. The server catches up by itself."),
            Step("If you have removed or changed that flag on purpose, or accept a gap, run kudu-storage wal "
                 "reset_archive on its --fs_wal_dir.")], is_warning=True)


def _certificates(evidence: Evidence) -> Iterator[Finding]:
    addresses: dict[tuple[int, str, bool, bool], list[str]] = defaultdict(list)
    for uuid, health in evidence.health.items():
        for one in health.certificates:
            addresses[one.expires_at, one.name, one.is_required, one.is_cluster_ca].append(
                evidence.servers[uuid].address)
    for (expires_at, name, is_required, is_cluster_ca), found in sorted(addresses.items()):
        if warning := expiry_warning(name, expires_at, evidence.examined_at):
            has_expired = expires_at <= evidence.examined_at
            effect = f" Clients that check it {'cannot' if has_expired else 'then cannot'} connect."
            yield Finding(f"On {listed(found)}, {warning}.{effect}", [_NEW_CA if is_cluster_ca else _RENEW_CERTIFICATE],
                          is_warning=not (has_expired and is_required))


def _failed_reloads(evidence: Evidence) -> Iterator[Finding]:
    addresses: dict[tuple[str, str], list[str]] = defaultdict(list)
    for uuid, health in evidence.health.items():
        for failure in health.reload_failures.items():
            if failure[0] != POLICY_FLAG:       # security.py reports that as an error
                addresses[failure].append(evidence.servers[uuid].address)
    for (name, error), found in sorted(addresses.items()):
        yield Finding(f"On {listed(found)}, {name} cannot be reloaded, so the last good version is in use: "
                      f"{error.rstrip('.')}.", [
            Step("Correct the files before you restart those servers, which may not start with them. The reload is "
                 "retried automatically.")], is_warning=True)


def unchecked_findings(evidence: Evidence) -> Iterator[Finding]:
    """Say what the verdict does not cover."""
    if evidence.without_health_service:
        yield Finding("The disk space, the certificates' expiry and the connections to other servers could not be "
                      f"checked on {listed(evidence.without_health_service)}. Apache Kudu, and kudu-storage up to "
                      "0.3.0, do not report them.", [], is_warning=True)
    errors: dict[str, dict[str, str]] = defaultdict(dict)
    for (what, address), error in sorted(evidence.unchecked.items()):
        errors[what][address] = error
    for what, found in errors.items():
        yield Finding(f"The {what} of {listed(found)} could not be checked: {min(found.values()).rstrip('.')}.", [],
                      is_warning=True)
    if evidence.unprobed_tables:
        yield Finding(f"Writes or scans of {tables_named(evidence.unprobed_tables)} could not be checked, because this "
                      "user lacks the privileges.", [], is_warning=True)
