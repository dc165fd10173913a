"""The doctor's findings about encryption at rest and privileges that do not protect all of a cluster. Pure."""
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from kudu_storage.client.admin.advice import Command, Step, listed
from kudu_storage.client.admin.doctor.findings import Evidence, Finding
from kudu_storage.common.report_text import counted

# -- encryption at rest ------------------------------------------------------------------------------------------------
_ENCRYPTS: Final = "encrypt_data_at_rest"
_KEY_SOURCES: Final = ("encryption_key_file", "encryption_key_cmd", "encryption_key_provider")
ENCRYPTION_FLAGS: Final = (_ENCRYPTS, *_KEY_SOURCES)


def encryption_findings(evidence: Evidence) -> Iterator[Finding]:
    encrypted = {uuid for uuid, changed in evidence.encryption_flags.items() if _ENCRYPTS in changed}
    if encrypted and (plain := evidence.encryption_flags.keys() - encrypted):
        yield Finding(f"The cluster is only partly encrypted at rest: --{_ENCRYPTS} is on for "
                      f"{counted(len(encrypted), 'server')}, but not for "
                      f"{listed(evidence.servers[uuid].address for uuid in plain)}. The replicas there are stored in "
                      "plaintext.", [
            Step("Directories cannot be encrypted afterwards, so replace those servers with encrypted ones, by "
                 "`tserver decommission`, or by `master add` and `master remove`. Then erase their disks.")],
            [tablet for tablet in evidence.report.tablets if any(one.uuid in plain for one in tablet.replicas)],
            is_warning=True)
    if keyless := [evidence.servers[uuid].address for uuid in encrypted
                   if evidence.encryption_flags[uuid].isdisjoint(_KEY_SOURCES)]:
        yield Finding(f"Encryption at rest protects nothing on {listed(keyless)}, because anyone who has the "
                      "directories can derive the key of the default key provider.", [
            Step("Stop each of those servers in turn, give its directories a cluster key with `fs rotate_key`, and "
                 "start it with that key.")], is_warning=True)


# -- privileges --------------------------------------------------------------------------------------------------------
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
