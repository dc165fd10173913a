"""Offline work on a replica's files: replaying, describing and comparing them. See docs/internals/replay.md."""
lazy from kudu_storage.recovery.rebuilds.rebuilding import RebuildProgress, RebuildResult
lazy from kudu_storage.replay.comparison import compare_replicas
lazy from kudu_storage.tablet.bootstrap.log_replay import Replay, replay, replay_files

__all__ = ["RebuildProgress", "RebuildResult", "Replay", "compare_replicas", "replay", "replay_files"]
