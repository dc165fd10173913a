"""The background threads of logs and tablets, and their logging."""
