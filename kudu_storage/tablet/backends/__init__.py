"""The interface behind `Tablet`, and its local and read-only backends. The shared one is in embedded/shared."""
