"""Warnings that name the line of the program which called the package."""
import warnings
lazy import inspect


def warn_caller(message: str) -> None:
    """Give a UserWarning for the nearest caller outside of this package."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_globals.get("__name__", "").startswith(("kudu_storage.", "contextlib")):
        frame, level = frame.f_back, level + 1
    warnings.warn(message, stacklevel=level)
