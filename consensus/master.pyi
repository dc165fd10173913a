"""For type checkers: the former name of kudu_servers.master (kudu_storage/former_names.py)."""
from kudu_servers.master import *  # noqa: F403
