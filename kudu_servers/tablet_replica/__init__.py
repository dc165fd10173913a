"""A replicated tablet: a member of a Raft group whose state machine is the rows of a Kudu tablet."""
