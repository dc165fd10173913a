"""The argument `linearizable` of the lookups of all tables. Pure."""
from kudu_storage.errors import InvalidArgument


def require_latest(at: object) -> None:
    """Raise InvalidArgument if a linearizable lookup asks for an earlier time."""
    if at is not None:
        raise InvalidArgument("a linearizable lookup reads the latest rows, so it cannot have `at`",
                              advice="leave out either `at` or linearizable=True")
