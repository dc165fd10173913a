"""For type checkers: the former name of kudu_servers.tablet_copy (kudu_storage/former_names.py)."""
from kudu_servers.tablet_copy import *  # noqa: F403
