"""A replicated tablet: a member of a Raft group whose state machine is the rows of a Kudu tablet."""
import kudu_storage  # noqa: F401 - It lets this package's included files be imported.
