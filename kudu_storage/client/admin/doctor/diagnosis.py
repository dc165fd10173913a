"""Explains the errors and warnings of ksck, and the problems that ksck does not look for. Pure.

- There is a finding that is not a warning if ksck reports an error, if clients cannot write or read a tablet, if a
  voter or a master could not take over, or if a policy of privileges is not in effect. A check that could not be made
  is a warning.
- Tablets that have one cause share one finding.
- A step that can lose data says so, and follows one that does not.
"""
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from kudu_storage.client.admin.advice import Step, listed
from kudu_storage.client.admin.doctor.catalog import catalog_findings
from kudu_storage.client.admin.doctor.findings import Evidence, Finding
from kudu_storage.client.admin.doctor.masters import master_findings
from kudu_storage.client.admin.doctor.redundancy import redundancy_findings
from kudu_storage.client.admin.doctor.security import encryption_findings, privilege_findings
from kudu_storage.client.admin.doctor.servers import server_findings, unchecked_findings
from kudu_storage.client.admin.doctor.tablets import tablet_findings
from kudu_storage.client.admin.health import TIME_SOURCE, UNUSUAL, Report, ServerHealth, compare_clocks
from kudu_storage.client.cluster import statuses
from kudu_storage.common.report_text import counted
from kudu_storage.errors import ServerNotTrusted, TlsRequired, TokenRefused

_AS_SUPERUSER = Step("Run this command as a user in the servers' --superuser_acl, for example after kinit. Under "
                     "mutual TLS, a member's certificate will do.")
# Connections that fail for another reason than the user's identity, by the kind of their error.
_NEGOTIATIONS: Final = {
    ServerNotTrusted.kind: ("clients do not trust the certificate of", [
        Step("If it has expired, replace its file. Restart that server if it is Kudu's, which does not reload it."),
        Step("If it is not valid yet, correct the clock of that machine or of this one."),
        Step("If another CA has signed it, that server belongs to another cluster, or the masters have lost their "
             "catalog and made a new CA. Start them with the right directories.")]),
    TokenRefused.kind: ("the leader master's tokens are rejected by", [
        Step("A server gets the signing keys with its heartbeats, so this heals within seconds of a start. If it "
             "lasts, check that server's clock and its log."),
        Step("If the masters have lost their catalog, they have new keys. Start them with the right directories, or "
             "after a rebuild restart the tablet servers.")]),
    TlsRequired.kind: ("this client cannot agree on encryption with", [
        Step("Give all servers the same --rpc_encryption, and check --encryption_policy of this command.")])}


def diagnose(evidence: Evidence, *, check_locations: bool = True) -> list[Finding]:
    """Return the findings: errors in the order in which to repair them, then warnings.

    Without `check_locations`, a majority in one location is only a warning.
    """
    report = evidence.report
    found = list(_access(report)) or [*master_findings(evidence), *catalog_findings(evidence),
                                      *tablet_findings(evidence), *_clocks(report),
                                      *redundancy_findings(evidence, check_locations)]
    found += [*server_findings(evidence), *privilege_findings(evidence), *encryption_findings(evidence),
              *_flags(report), *_versions(report), *unchecked_findings(evidence)]
    return sorted(found, key=lambda finding: finding.is_warning)


def _access(report: Report) -> Iterator[Finding]:
    """A server that denies access looks like one that is down, so any other diagnosis could do harm."""
    survey = report.survey
    denying = [server for server in (*survey.masters, *survey.tablet_servers.values())
               if server.health is ServerHealth.UNAUTHORIZED
               or (server.trouble is not None and server.trouble.code == statuses.NOT_AUTHORIZED)]
    for kind, (cause, steps) in _NEGOTIATIONS.items():
        if failed := [server for server in denying if server.error_kind == kind]:
            yield Finding(f"The cluster cannot be examined, because {cause} {listed(one.address for one in failed)}: "
                          f"{failed[0].trouble and failed[0].trouble.message}.", steps)
    if failed := [server for server in denying if server.error_kind not in _NEGOTIATIONS]:
        yield Finding("The cluster cannot be examined, because this user is not authorized on "
                      f"{listed(one.address for one in failed)}: {failed[0].trouble and failed[0].trouble.message}.",
                      [_AS_SUPERUSER], hides_health=True)
    if not denying and survey.stopped_by is not None and survey.stopped_by.code == statuses.NOT_AUTHORIZED:
        yield Finding(f"The cluster cannot be examined: {survey.stopped_by}.", [_AS_SUPERUSER], hides_health=True)


def _clocks(report: Report) -> Iterator[Finding]:
    trouble = compare_clocks(list(report.survey.tablet_servers.values()))
    if trouble is not None:
        yield Finding(f"{trouble.message[0].upper()}{trouble.message[1:]}.", [
            Step("Synchronize the clocks of both machines with NTP (`chronyc tracking` shows the offset), and restart "
                 "the server whose clock was wrong."),
            Step("A server that has written future timestamps stays ahead until that time arrives. To end that sooner, "
                 "`table copy` its tables that have one replica, drop the originals, and restart it.")])


def _flags(report: Report) -> Iterator[Finding]:
    unusual: dict[str, list[str]] = defaultdict(list)
    checked: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for flags in (report.master_flags, report.tablet_server_flags):
        for (name, value), addresses in flags.unusual.items():
            unusual[f"--{name}={value}"] += addresses
        for (name, value), addresses in flags.checked.items():
            checked[name][value] += addresses
    if unusual:
        yield Finding("Unsafe, experimental or hidden flags are set on "
                      f"{listed(address for addresses in unusual.values() for address in addresses)}: "
                      f"{' '.join(sorted(unusual))}.",
                      [Step("Restart those servers without the flags that you did not set on purpose.")],
                      is_warning=True)
    servers = (*report.survey.masters, *report.survey.tablet_servers.values())
    for name, values in sorted(checked.items()):
        usual = max(values, key=lambda value: len(values[value]))
        if others := {server.address for server in servers if TIME_SOURCE in server.flags} - set(values[usual]):
            yield Finding(f"The servers do not agree on --{name}: it is {usual!r} on "
                          f"{counted(len(values[usual]), 'server')}, but not on {listed(others)}.",
                          [Step(f"Restart the latter with --{name}={usual}.")], is_warning=True)
    if silent := [server.address for server in servers
                  if server.trouble is None and not server.flags.keys() >= {TIME_SOURCE, UNUSUAL}]:
        yield Finding(f"The flags of {listed(silent)} could not be read.", [_AS_SUPERUSER], is_warning=True)


def _versions(report: Report) -> Iterator[Finding]:
    if len(report.versions) > 1:
        versions = "; ".join(f"{version.splitlines()[0] if version else 'none'} on {listed(servers)}"
                             for version, servers in report.versions.items())
        yield Finding(f"The servers run different versions: {versions}.",
                      [Step("This is expected during an upgrade. Finish it by restarting the other servers, one at a "
                            "time, with the new version.")], is_warning=True)
