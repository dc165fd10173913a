"""The doctor's findings about encryption at rest that leaves some of a cluster's data unprotected. Pure."""
from collections.abc import Iterator
from typing import Final

from kudu_storage.client.admin.advice import Step, listed
from kudu_storage.client.admin.doctor.findings import Evidence, Finding
from kudu_storage.common.report_text import counted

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
