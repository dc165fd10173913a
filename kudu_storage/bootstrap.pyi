"""The former name of kudu_storage.replay, for type checkers. former_names.py makes it importable."""
from kudu_storage.replay import Replay, compare_replicas, replay, replay_files

__all__ = ["Replay", "compare_replicas", "replay", "replay_files"]
