"""The scrub: reads a store's files from the disk again, to find corruption before the data is needed."""
