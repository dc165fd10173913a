"""`kudu-storage local_replica`: commands for the replicas of a stopped server."""
