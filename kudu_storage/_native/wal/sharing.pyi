# What the group-commit leader of a shared log does under the lock, for core; nothing is visible from Python.
