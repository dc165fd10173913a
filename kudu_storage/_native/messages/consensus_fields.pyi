
from collections.abc import Buffer

type _Id = tuple[int, int]        # term, index

def update_head(data: bytes) -> tuple[str, bytes, bytes, int, _Id, int, int, int, int, int] | None:
    """A ConsensusRequestPB without operations: tablet id, destination, caller, term, preceding operation, committed
    index, all replicated index, safe timestamp, last index, time floor. None: ask protobuf."""

def update_response(data: Buffer) -> tuple[int, _Id, _Id, int, int, bool] | None:
    """A ConsensusResponsePB without errors: term, last operation received, the last of them that is the leader's,
    committed index, time floor, whether its server quiesces. None: ask protobuf."""

def make_update_head(names: bytes, term: int, preceding: _Id, committed_index: int, all_replicated_index: int,
                     safe_timestamp: int, last_index: int, time_floor: int) -> bytes:
    """A ConsensusRequestPB. `names` are its fields that are no numbers, serialized. Timestamps of 0 are left out."""

def make_update_response(uuid: bytes, term: int, last_received: _Id, of_leader: _Id, committed_index: int,
                         time_floor: int, quiescing: bool = False) -> bytes:
    """A ConsensusResponsePB without errors."""
