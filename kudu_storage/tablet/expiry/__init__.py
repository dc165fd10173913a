"""Expiry of rows by a time column: its clock, the passes that delete rows, and an embedded tablet's thread."""
