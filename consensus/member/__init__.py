"""One member of a Raft group: drives the Raft core through ports to the network, clock, log and metadata."""
