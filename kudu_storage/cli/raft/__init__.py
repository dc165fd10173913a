"""`kudu-storage raft`: commands for the replicas of a state machine."""
