"""The Python process around the package: its start and exit, forks, optional imports, object lifetimes and memory."""
