"""Frees what an error that has been handled still refers to."""


def drop_tracebacks(error: BaseException | None) -> None:
    """Remove the tracebacks of an error and of the errors that led to it.

    Their frames hold rowsets, whose blocks are neither deleted nor closed while anything refers to them. An error is
    often stored, or part of a reference cycle, and an idle process may not run the garbage collector for days.
    """
    while error is not None:
        error.__traceback__ = None
        error = error.__context__
