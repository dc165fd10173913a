"""TabletServerService.Write: the request is taken apart natively, and its tablet answers it."""
from __future__ import annotations

from collections.abc import Callable

from consensus.tablet import answers
from consensus.tablet.replicated import ReplicatedTablet
from consensus.transport.codes import TabletRefusal
from consensus.tserver.authorization import TableAccess
from kudu_storage.errors import BadFormat
from kudu_storage.replicated import Proposal
from kudu_storage.rpc.services import LATER, Handler, Later, Request


def write_handler(running: Callable[[str], ReplicatedTablet], access: TableAccess | None = None) -> Handler:
    """running: the tablet of that id; raises TabletRefusal."""

    def write(request: Request) -> Later:
        try:
            proposal = Proposal.write(request.message)
            tablet = running(proposal.tablet_id)
        except BadFormat as error:
            raise answers.unparsed(error.detail) from None
        except TabletRefusal as refusal:
            answers.refuse_write(request, refusal)
        else:
            if access is not None:
                access.check_write(request, proposal, tablet)
            tablet.write(proposal, request)
        return LATER

    return write
