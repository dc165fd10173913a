"""The write-ahead log: format, segments, reader, verification. Opens files, never sockets."""
lazy from kudu_storage._native.wal import Append, Entry, PayloadBlock
lazy from kudu_storage.common.backup_results import BackupProgress, BackupResult
lazy from kudu_storage.wal.anchors import Anchor
lazy from kudu_storage.wal.consumer import Consumer
lazy from kudu_storage.wal.consumer_positions import ConsumerLag

__all__ = ["Anchor", "Append", "BackupProgress", "BackupResult", "Consumer", "ConsumerLag", "Entry", "PayloadBlock"]
