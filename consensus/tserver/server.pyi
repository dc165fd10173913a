"""For type checkers: the former name of kudu_servers.tserver.server (kudu_storage/former_names.py)."""
from kudu_servers.tserver.server import TabletServer as TabletServer
