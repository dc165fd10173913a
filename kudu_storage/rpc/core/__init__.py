"""Frames, error codes, and what runs for each call, as native classes.

Their subclasses in the package above negotiate, refuse and close.
"""
