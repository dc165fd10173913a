"""The parts of test_embedding.py: a service that embeds a log or a tablet, its jobs, and their model."""
