# What a log's pumper does with the disk, for core; nothing is visible from Python.
