"""RaftReplica: a member of a Raft group that replicates a user's state machine, with snapshots and membership."""
