"""RaftReplica: a member of a Raft group that replicates a user's state machine, with snapshots and membership."""
lazy from consensus.replica.backups import Backup

__all__ = ["Backup"]
