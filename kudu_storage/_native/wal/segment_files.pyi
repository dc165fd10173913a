# Segment files, for groups and ahead; nothing is visible from Python.
