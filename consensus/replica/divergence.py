"""The error with which a member stops whose outcome of an operation does not count. Pure."""
from typing import Final

from consensus.replica.agreement import Agreement, Divergence
from consensus.replica.outcomes import SUSPECT, outcome_text
from consensus.replica.versions import Versions
from kudu_storage.common.shell import shell_command
from kudu_storage.errors import StateDiverged

RESTORE: Final = "delete this member's directory and its state machine's files, and start it again"
_FIRST_STATE: Final = "to begin with an existing state that has snapshots, start its member alone and add the others"


def divergence_error(core: Agreement, divergence: Divergence, versions: Versions, path: str) -> StateDiverged:
    """`path` is that of the member's record of outcomes."""
    index, winners = divergence
    own = f"operation {index} {outcome_text(core.own.at(index))}"
    if winners:
        other = f"{outcome_text(next(iter(winners.values())))} on {' and '.join(winners)}"
        advice = _FIRST_STATE if index == 1 else \
            f"remove the cause, then {'start this member again' if SUSPECT in core.own.at(index) else RESTORE}"
        if (newest := versions.newest_of(winners)) > versions.own:
            advice = f"upgrade this member from code version {versions.own} to {newest}, and start it again"
    else:
        other = f"{outcome_text(core.earlier.at(index))} when the group agreed on it"
        if index < core.earlier.first:
            own, other = f"an operation before {core.earlier.first} has one outcome", "the group agreed on another"
        advice = (f"start this member with the code and the settings that it had then, and take a snapshot before you "
                  f"change them; to accept the new outcome instead, stop all members, run "
                  f"{shell_command('rm', path)}, and delete the same file of the others")
    return StateDiverged(f"{own} on this member, but {other}", index=index, advice=advice)
