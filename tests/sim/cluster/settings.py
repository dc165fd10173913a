"""Draws the cluster's size and flags, with thresholds small enough for maintenance to happen in a short run.

Durations are multiples of the Raft heartbeat interval, so a seed with a longer one covers more time at the same cost.
"""
import random
from dataclasses import replace

from sim.cluster.knobs import draw_knobs
from sim.cluster.plan import Settings

MIB = 1 << 20
DAY_S = 24 * 3600
YEAR_S = 365 * DAY_S
FIXED_FLAGS = {
    "webserver_enabled": False,
    "memory_limit_hard_bytes": 1 << 30,     # the default depends on the machine
    "trusted_subnets": "10.0.0.0/8",        # so does this one, by its network interfaces
    "log_segment_size_mb": 1,
    "raft_heartbeat_interval_ms": 500,
}
ARCHIVE_FLAGS = {"log_archive_dir": "SHARED/archive/logs", "log_archive_timeout_sec": 20}


def draw_settings(rng: random.Random) -> Settings:
    heartbeat_ms = rng.choice((500, 500, 1000, 2000, 4000))
    is_encrypted = rng.random() < 0.35
    return Settings(
        master_count=rng.choice((1, 3, 3)), tserver_count=rng.choice((3, 4, 4, 5)),
        data_disk_count=rng.choice((0, 1, 2, 2)), loses_data=rng.random() < 0.1,
        preempt_one_in=rng.choice((0, 0, 0, 50, 500)), stall_s=rng.choice((0.0002, 0.005, 0.05)),
        flags={**FIXED_FLAGS, **_storage_flags(rng, heartbeat_ms), **_network_flags(rng, heartbeat_ms, is_encrypted)},
        master_flags={**_catalog_flags(rng, heartbeat_ms), **_lifetime_flags(rng, heartbeat_ms),
                      **_rebalancing_flags(rng, heartbeat_ms)},
        tserver_flags=_tserver_flags(rng, heartbeat_ms), knobs=draw_knobs(rng, rng.choice((0, 0.5))))


def draw_dense_settings(rng: random.Random, settings: Settings) -> Settings:
    """A small cluster with short outages, which flushes, collects its logs and replaces replicas all the time."""
    heartbeat_ms = settings.flags["raft_heartbeat_interval_ms"]
    return replace(
        settings, master_count=1, tserver_count=rng.choice((3, 4)), outage_heartbeats_max=rng.choice((1, 5, 12)),
        knobs={**draw_knobs(rng, 0.5), "log_unit_bytes": 16 * 1024},
        flags={**settings.flags, "log_force_fsync_all": rng.random() < 0.9,
               "flush_threshold_secs": _seconds(rng, heartbeat_ms, 2, 4, 10),
               "maintenance_manager_polling_interval_ms": heartbeat_ms,
               "follower_unavailable_considered_failed_sec": _seconds(rng, heartbeat_ms, 8, 20)})


def without_help(rng: random.Random, settings: Settings) -> Settings:
    """A cluster whose masters move nothing by themselves, and that mostly has no spare server."""
    unbalanced = dict.fromkeys(("auto_rebalancing_enabled", "auto_leader_rebalancing_enabled"), False)
    return replace(settings, tserver_count=rng.choice((3, 3, 4)), master_flags=settings.master_flags | unbalanced)


def _seconds(rng: random.Random, heartbeat_ms: int, *heartbeat_counts: int) -> int:
    return rng.choice(heartbeat_counts) * heartbeat_ms // 1000


def _storage_flags(rng: random.Random, heartbeat_ms: int) -> dict[str, object]:
    return {
        **({"encrypt_data_at_rest": True, "encryption_key_provider": "default"} if rng.random() < 0.2 else {}),
        "block_manager": rng.choice(("log", "log", "file")),
        "block_cache_capacity_mb": rng.choice((1, 512)),
        "fs_wal_dir_reserved_bytes": rng.choice((-1, 0, 4 * MIB)),
        "fs_data_dirs_reserved_bytes": rng.choice((-1, 0, 4 * MIB)),
        "log_force_fsync_all": rng.random() < 0.7,
        "log_compression_codec": rng.choice(("lz4", "snappy", "zlib", "no_compression")),
        "log_cache_size_limit_mb": rng.choice((1, 16)),
        "log_max_segments_to_retain": rng.choice((1, 2, 80)),
        "log_target_replay_size_mb": rng.choice((1, 1024)),
        "flush_threshold_mb": rng.choice((0, 1, 1024, 1024)),
        "flush_threshold_secs": _seconds(rng, heartbeat_ms, 2, 10, 240),
        "maintenance_manager_num_threads": rng.choice((1, 1, 3)),
        "maintenance_manager_polling_interval_ms": heartbeat_ms * rng.choice((1, 2, 4)),
        "enable_rowset_compaction": rng.random() < 0.9,
    }


def _network_flags(rng: random.Random, heartbeat_ms: int, is_encrypted: bool) -> dict[str, object]:
    unencrypted = {"rpc_encryption": "disabled", "rpc_authentication": "disabled"}
    return {
        **({"rpc_encryption": rng.choice(("optional", "required")), "rpc_authentication": "optional"}
           if is_encrypted else unencrypted),
        "rpc_default_keepalive_time_ms": rng.choice((10 * heartbeat_ms, 65_000, 65_000)),
        "raft_heartbeat_interval_ms": heartbeat_ms,
        "leader_failure_max_missed_heartbeat_periods": rng.choice((2, 3, 3)),
        "follower_unavailable_considered_failed_sec": min(300, _seconds(rng, heartbeat_ms, 8, 20, 600)),
    }


def _catalog_flags(rng: random.Random, heartbeat_ms: int) -> dict[str, object]:
    return {
        "catalog_manager_bg_task_wait_ms": 2 * heartbeat_ms,
        "tserver_unresponsive_timeout_ms": heartbeat_ms * rng.choice((16, 120)),
        "tablet_creation_timeout_ms": heartbeat_ms * rng.choice((12, 60)),
        "table_locations_ttl_ms": rng.choice((10 * heartbeat_ms, 300_000)),
        "enable_metadata_cleanup_for_deleted_tables_and_tablets": rng.random() < 0.3,
        "metadata_for_deleted_table_and_tablet_reserved_secs": 3600,
    }


def _rebalancing_flags(rng: random.Random, heartbeat_ms: int) -> dict[str, object]:
    return {
        "auto_rebalancing_enabled": rng.random() < 0.3,
        "auto_rebalancing_interval_seconds": _seconds(rng, heartbeat_ms, 2, 10),
        "auto_rebalancing_max_moves_per_server": rng.choice((1, 5)),
        "auto_leader_rebalancing_enabled": rng.random() < 0.3,
        "auto_leader_rebalancing_interval_seconds": _seconds(rng, heartbeat_ms, 2, 10),
        "leader_rebalancing_max_moves_per_round": rng.choice((1, 10)),
    }


def _lifetime_flags(rng: random.Random, heartbeat_ms: int) -> dict[str, object]:
    """A token or a certificate outlives the 10 s by which clocks may differ, and a key is published before it signs."""
    short_s = 30 + _seconds(rng, heartbeat_ms, 10, 40)
    return {
        "authn_token_validity_seconds": rng.choice((short_s, 7 * DAY_S)),
        "authz_token_validity_seconds": rng.choice((short_s, 300)),
        "tsk_rotation_seconds": rng.choice((short_s, DAY_S, DAY_S)),
        "ipki_server_cert_expiration_seconds": rng.choice((2 * short_s, 30 * DAY_S, 10 * YEAR_S)),
        "ipki_ca_cert_expiration_seconds": rng.choice((YEAR_S, 10 * YEAR_S)),
    }


def _tserver_flags(rng: random.Random, heartbeat_ms: int) -> dict[str, object]:
    return {
        **(ARCHIVE_FLAGS if rng.random() < 0.1 else {}),
        "heartbeat_interval_ms": heartbeat_ms * rng.choice((2, 4)),
        "update_tablet_stats_interval_ms": 10 * heartbeat_ms,
        "tablet_history_max_age_sec": rng.choice((20 + _seconds(rng, heartbeat_ms, 10, 40), 900, 7 * DAY_S, -1)),
        "num_tablets_to_open_simultaneously": rng.choice((0, 1)),
        "num_tablets_to_copy_simultaneously": rng.choice((1, 10)),
        "tablet_copy_idle_timeout_sec": _seconds(rng, heartbeat_ms, 20, 120),
        "tablet_copy_download_threads_nums_per_session": rng.choice((1, 4)),
        "tablet_copy_throttler_bytes_per_sec": rng.choice((0, 0, 50_000_000 // heartbeat_ms)),
        "tserver_inject_invalid_authz_token_ratio": rng.choice((0, 0, 0.1)),
        "fs_target_data_dirs_per_tablet": rng.choice((1, 3)),
        "scanner_ttl_ms": rng.choice((20 * heartbeat_ms, 60_000)),
        "scanner_gc_check_interval_us": 10_000 * heartbeat_ms,
        "scanner_default_batch_size_bytes": rng.choice((256, MIB)),
        "scanner_batch_size_rows": rng.choice((1, 4, 128)),
        "tserver_enforce_access_control": rng.random() < 0.3,
    }
