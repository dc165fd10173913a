"""The processes that share a log or a tablet in test_sharing.py, and the checks of what they report."""
