"""Expiry of rows by a time column: the `ttl` option, the passes that delete rows, and their thread."""
