"""ClusterCaService, by which `cluster rotate_ca` replaces the cluster's CA. Runs on the event loop.

The RPC is described in kudu_storage/common/protos/kudu_storage/cluster_ca.proto.
"""
import time
from typing import Final

from consensus.transport.codes import AppStatus
from kudu_servers.master.catalog_manager import CatalogManager
from kudu_servers.master.rules.refusals import MasterRefusal
from kudu_storage.common.protos import pb
from kudu_storage.rpc.services import Request, Service, parse_message

SERVICE: Final = "kudu_storage.ClusterCaService"
# The command checks the tablet servers that the leader lists, and a master that has just started lists none.
_REGISTRATION_S: Final = 5.0


def ca_service(manager: CatalogManager) -> Service:
    started_at = time.monotonic()

    async def rotate_ca(request: Request) -> bytes:
        message, response = parse_message(pb.RotateCaRequestPB, request), pb.RotateCaResponsePB()
        try:
            manager.leading()
            manager.check_disk()
            if not manager.base.keyring.uses_cluster_ca:
                raise MasterRefusal("the cluster's CA is not in use, because the leader master has "
                                    "--rpc_certificate_file or runs without TLS", AppStatus.ILLEGAL_STATE)
            if time.monotonic() < started_at + _REGISTRATION_S:
                raise MasterRefusal("tablet servers may still be registering", AppStatus.SERVICE_UNAVAILABLE)
            response.state.CopyFrom(await manager.keys.rotate_ca(message))
        except MasterRefusal as refusal:
            refusal.fill(response.error)
        return response.SerializeToString()

    return Service(SERVICE, {"RotateCa": rotate_ca})
