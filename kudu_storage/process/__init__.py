"""The Python process around the package: its start and exit, forks, optional imports and object lifetimes."""
