"""The log against other logs and C loops."""
