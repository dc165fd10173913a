"""The state of the cluster's CA, as a field of a heartbeat and of its response. Pure."""
from typing import Final

from google.protobuf.message import DecodeError

from consensus.transport.extras import bytes_of, put_bytes
from kudu_storage.common.protos import pb

_CLUSTER_CA_FIELD: Final = 2020     # ClusterCaPB, in a heartbeat and in its response


def put_cluster_ca(message: pb.TSHeartbeatRequestPB | pb.TSHeartbeatResponsePB, state: pb.ClusterCaPB) -> None:
    """Add the state of the cluster's CA. A request has only the version that signed the server's certificate."""
    put_bytes(message, _CLUSTER_CA_FIELD, state.SerializeToString())


def cluster_ca_of(message: pb.TSHeartbeatRequestPB | pb.TSHeartbeatResponsePB) -> pb.ClusterCaPB | None:
    """Return what `put_cluster_ca` has added, or None if there is nothing or it is malformed."""
    try:
        return next(map(pb.ClusterCaPB.FromString, bytes_of(message, _CLUSTER_CA_FIELD)), None)
    except DecodeError:
        return None
