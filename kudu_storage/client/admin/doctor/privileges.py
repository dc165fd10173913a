"""The doctor's findings about a policy of privileges that is not in effect everywhere. Pure."""
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from kudu_storage.client.admin.advice import Command, Step, listed
from kudu_storage.client.admin.doctor.findings import Evidence, Finding

POLICY_FLAG: Final = "authz_policy_file"
_ENFORCES: Final = "tserver_enforce_access_control"
_WEB_LOGINS: Final = ("webserver_admin_password_file", "webserver_password_file", "webserver_require_spnego")
ACCESS_FLAGS: Final = (_ENFORCES, "rpc_authentication", "webserver_enabled", *_WEB_LOGINS)


def privilege_findings(evidence: Evidence) -> Iterator[Finding]:
    if any(status.checksum for status in evidence.policies.values()):
        yield from _policies(evidence)
        yield from _enforcement(evidence)


def _policies(evidence: Evidence) -> Iterator[Finding]:
    refresh = [Command("master authz_cache refresh", [evidence.masters])]
    by_checksum: dict[int, list[str]] = defaultdict(list)
    for uuid, status in sorted(evidence.policies.items()):
        by_checksum[status.checksum].append(evidence.servers[uuid].address)
        if status.failure:
            yield Finding(f"{evidence.named(uuid)} cannot reload its policy file, so it uses the last good policy, and "
                          f"would not start again: {status.failure}.",
                          [Step("Correct the file, and load it:", refresh)])
    if len(by_checksum) > 1:
        versions = "; ".join(f"{f'checksum {checksum}' if checksum else 'none'} on {listed(addresses)}"
                             for checksum, addresses in sorted(by_checksum.items()))
        yield Finding(f"The masters have different policies, so privileges change with the leader: {versions}.",
                      [Step(f"Give all masters --{POLICY_FLAG} with the same content, and load it:", refresh)])


def _enforcement(evidence: Evidence) -> Iterator[Finding]:
    flags = {evidence.servers[uuid].address: changed for uuid, changed in evidence.access_flags.items()}
    if lax := sorted(server.address for server in evidence.report.survey.tablet_servers.values()
                     if server.address in flags and _ENFORCES not in flags[server.address]):
        yield Finding(f"The masters' policy is not enforced on {listed(lax)}, so every user can read and write the "
                      "replicas there.", [
            Step(f"Add --{_ENFORCES} to the flags of those tablet servers, and turn it on now:",
                 [Command("tserver set_flag", [address, _ENFORCES, "true"], ["--force"]) for address in lax])])
    if lax := [address for address, changed in flags.items()
               if changed.get("rpc_authentication", "").lower() != "required"]:
        yield Finding(f"The masters' policy guards only against mistakes, because clients of {listed(lax)} can claim "
                      "any user name.", [Step("Restart those servers with --rpc_authentication=required.")],
                      is_warning=True)
    if lax := [address for address, changed in flags.items()
               if not changed.keys() & {"webserver_enabled", *_WEB_LOGINS}]:
        yield Finding(f"The web pages of {listed(lax)} show the names and schemas of tables to anyone who can reach "
                      "them, whatever the masters' policy says.",
                      [Step(f"Restart those servers with --{_WEB_LOGINS[0]}, or Kudu's with --{_WEB_LOGINS[1]}.")],
                      is_warning=True)
