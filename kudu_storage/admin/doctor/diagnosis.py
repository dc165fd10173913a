"""Explains the errors and warnings of ksck. Pure.

 D1  There is a finding that is not a warning exactly if ksck reports an error.
 D2  Tablets that have one cause share one finding.
 D3  A step that can lose data says so, and follows one that does not.
"""
from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from kudu_storage.admin.doctor.findings import Evidence, Finding, Step, counted, listed
from kudu_storage.admin.doctor.masters import master_findings
from kudu_storage.admin.doctor.tablets import tablet_findings
from kudu_storage.admin.health import TIME_SOURCE, UNUSUAL, Report, ServerHealth, compare_clocks
from kudu_storage.client.cluster import statuses

_AS_SUPERUSER = Step("Run this command as a user in the servers' --superuser_acl, for example after kinit.")


def diagnose(evidence: Evidence) -> list[Finding]:
    """Return the findings: errors in the order in which to repair them, then warnings."""
    report = evidence.report
    errors = list(_rights(report)) or [*master_findings(evidence), *tablet_findings(evidence), *_clocks(report)]
    return [*errors, *_flags(report), *_versions(report)]


def _rights(report: Report) -> Iterator[Finding]:
    """A server that denies access looks like one that is down, so any other diagnosis could do harm."""
    survey = report.survey
    denying = [server.address for server in (*survey.masters, *survey.tablet_servers.values())
               if server.health is ServerHealth.UNAUTHORIZED
               or (server.trouble is not None and server.trouble.code == statuses.NOT_AUTHORIZED)]
    if denying:
        yield Finding(f"The cluster cannot be examined, because this user is not authorized on {listed(denying)}.",
                      [_AS_SUPERUSER])
    elif survey.stopped_by is not None and survey.stopped_by.code == statuses.NOT_AUTHORIZED:
        yield Finding(f"The cluster cannot be examined: {survey.stopped_by}.", [_AS_SUPERUSER])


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
