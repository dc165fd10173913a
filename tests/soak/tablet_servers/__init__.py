"""Tablet servers as processes under a real master, with clients at work and one fault after the other (run.py)."""
