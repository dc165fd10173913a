"""A replica's store without Raft: the test appends operations to its log and has them applied."""
from support.replicas.tablet_group import lay_out, rows_of
from support.tablet.write_requests import SCHEMA, TABLET

from kudu_storage._native.base import HybridClock
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.common.protos import message_class
from kudu_storage.fs.consensus_metadata import read_consensus_metadata, write_consensus_metadata
from kudu_storage.fs.file_system import format_file_system, server_instance
from kudu_storage.fs.roots import server_roots
from kudu_storage.tablet.replica.replicated import BlockCache
from kudu_storage.tablet.replica.replicated.store import ReplicaStore
from kudu_storage.tablet.stores.limits import RowLimits

SECOND = from_micros(1_000_000)


class Follower:
    def __init__(self, directory, schema=SCHEMA, history_seconds=-1):
        self.roots, self.clock, self.store = server_roots(directory), HybridClock(), None
        format_file_system(self.roots)
        lay_out(self.roots, {server_instance(self.roots).uuid: "127.0.0.1:1"}, schema)
        self.history_seconds = history_seconds
        self.open()
        self._enter_term(1)

    def _enter_term(self, term):
        path = self.roots.metadata_root / "consensus-meta" / TABLET
        consensus = read_consensus_metadata(path).message
        consensus.current_term = self._term = term      # As in Raft, the term is durable before its operations.
        write_consensus_metadata(path, consensus)

    def open(self, directory=None):
        if directory is not None:
            self.roots = server_roots(directory)
        if self.store is not None:
            self.store.close()
        self.store = ReplicaStore(self.roots, TABLET, BlockCache(1 << 20), history_seconds=self.history_seconds,
                                  log_options={"segment_size": "16KiB", "compression": "none", "durability": "os"},
                                  limits=RowLimits(), segments_max=1)

    def append(self, request, ahead=0, id_of_request=None, replaces=None):
        """replaces: the index from which the operation replaces those of the log, in the next term."""
        if replaces:
            self._enter_term(self._term + 1)
        is_write = request.DESCRIPTOR.name == "WriteRequestPB"
        message = message_class("kudu.consensus.ReplicateMsg")(
            id={"term": self._term, "index": replaces or self.store.log.last.index + 1},
            timestamp=self.clock.timestamp() + ahead, op_type=3 if is_write else 4,
            **{"write_request" if is_write else "alter_schema_request": request})
        if id_of_request:
            message.request_id.ParseFromString(id_of_request)
        self.store.log.append_replicate(message, replace=bool(replaces)).wait()
        return message

    def apply(self, last=None):
        last = last or self.store.log.last.index
        while self.store.rows.applied_index < last:
            if self.store.applier.apply(last)[-1].stopped:
                self.store.applier.apply_alone(last)

    def rows(self):
        return rows_of(self.store.rows)

    def flush_and_collect(self):
        """Flush the MemRowSet, then append NO_OPs until all earlier operations are garbage-collected from the log."""
        self.store.maintenance.flush_memory()
        last = self.store.log.last.index
        self.store.kept.peers_need = 1 << 62
        while self.store.log.first_index <= last:
            self.store.log.append_replicate(message_class("kudu.consensus.ReplicateMsg")(
                id={"term": self._term, "index": self.store.log.last.index + 1}, timestamp=self.clock.timestamp(),
                op_type="NO_OP", noop_request={"payload_for_tests": b"x" * 9000})).wait()
            self.apply()
            self.store.kept.collect_log()
