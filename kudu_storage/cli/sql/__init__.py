"""`kudu-storage sql`: the command, its prompt and its output."""
