"""For type checkers: the former name of kudu_servers.local (kudu_storage/former_names.py)."""
from kudu_servers.local import *  # noqa: F403
