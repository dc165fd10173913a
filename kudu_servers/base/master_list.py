"""The masters of a cluster, as a master or a tablet server names them in a heartbeat or its response. Pure."""
from typing import Final, NamedTuple

from consensus.transport.extras import bytes_of, put_bytes
from kudu_storage.common.protos import pb

_CLUSTER_ID_FIELD: Final = 2040     # bytes; empty while the master has no catalog
_ADDRESS_FIELD: Final = 2041        # repeated bytes, each "host:port"
type _Message = pb.TSHeartbeatRequestPB | pb.TSHeartbeatResponsePB


class MasterList(NamedTuple):
    """The members of a committed Raft configuration. A single master may have no address there."""

    cluster_id: str = ""
    addresses: tuple[str, ...] = ()


def put_master_list(message: _Message, masters: MasterList) -> None:
    put_bytes(message, _CLUSTER_ID_FIELD, masters.cluster_id.encode())
    for address in masters.addresses:
        put_bytes(message, _ADDRESS_FIELD, address.encode())


def master_list_of(message: _Message) -> MasterList | None:
    """Return None if the server has added no list, as Kudu's do not."""
    if not (cluster_ids := bytes_of(message, _CLUSTER_ID_FIELD)):
        return None
    return MasterList(cluster_ids[0].decode(errors="replace"),
                      tuple(address.decode(errors="replace") for address in bytes_of(message, _ADDRESS_FIELD)))
