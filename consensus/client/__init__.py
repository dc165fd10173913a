"""The client of a replicated state machine: `consensus.connect()`."""
