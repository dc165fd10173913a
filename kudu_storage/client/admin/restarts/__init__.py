"""Safe restarts: whether servers can be stopped (majorities.py), and the rolling restart (rolling.py)."""
