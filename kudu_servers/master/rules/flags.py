"""A master's flags, with Kudu's names and defaults. Pure."""
from dataclasses import fields, replace
from typing import Final

from consensus.raft.configuration import VOTERS_MAX
from kudu_servers.base.common_flags import COMMON_FLAGS
from kudu_servers.base.flags import INT32, NOT_NEGATIVE, NOT_NEGATIVE_64, POSITIVE, Flag, Flags
from kudu_servers.base.replica_flags import REPLICA_FLAGS
from kudu_servers.master.rules.schemas import Limits
from kudu_storage.common.limits import COLUMN_COUNT_MAX
from kudu_storage.errors import InvalidArgument

PORT: Final = 7051
_LIMITS: Final = Limits()
_HISTORY_S: Final = 300     # the catalog is never read in the past
# MasterFeatures that a flag can withdraw, for tests of clients against older masters.
_FEATURE_FLAGS: Final = {
    3: ("master_support_connect_to_master_rpc", "the ConnectToMaster RPC"),
    6: ("master_support_change_config", "adding and removing masters"),
    7: ("master_support_ignore_operations", "INSERT_IGNORE, UPDATE_IGNORE and DELETE_IGNORE"),
    8: ("enable_per_range_hash_schemas", "range-specific hash schemas"),
    9: ("master_support_upsert_ignore_operations", "UPSERT_IGNORE"),
    10: ("master_support_immutable_column_attribute", "immutable columns"),
    11: ("master_support_auto_incrementing_column", "auto-incrementing columns")}
_RANGE_BOUNDS, _ADD_DROP_RANGES, _REPLICA_MANAGEMENT = 1, 2, 4
AUTHZ_TOKENS: Final = 5
_DAY_S: Final = 86_400
_UINT32: Final = (0, (1 << 32) - 1)


def _limit(name: str, text: str, least: int = 1, most: int = 1 << 20,
           accepts: tuple[int, int] | None = POSITIVE) -> Flag:
    return Flag(name, getattr(_LIMITS, name), text, least=least, most=most, accepts=accepts, runtime=True)


FLAGS: Final = (
    Flag("master_addresses", "",
         "Comma-separated host[:port] addresses of all masters, including this one. If empty, this is the only "
         "master."),
    Flag("master_addresses_are_seeds", False,
         "Use --master_addresses only to found a cluster and to find its masters. The stored Raft configuration then "
         "wins over the flag, masters may change their addresses, and a new master joins only when it is added. Not a "
         "Kudu flag."),
    *COMMON_FLAGS,
    *(replace(flag, default=_HISTORY_S) if flag.name == "tablet_history_max_age_sec" else flag
      for flag in REPLICA_FLAGS),
    _limit("default_num_replicas", "Replication factor of a table that is created without one.", most=VOTERS_MAX,
           accepts=None),
    _limit("min_num_replicas", "Lowest replication factor allowed for a table.", most=VOTERS_MAX, accepts=None),
    _limit("max_num_replicas", "Highest replication factor allowed for a table.", most=VOTERS_MAX),
    _limit("force_default_num_replicas",
           "Give each new table --default_num_replicas, whatever its creator asks for. Not a Kudu flag."),
    _limit("allow_unsafe_replication_factor", "Allow tables with an even replication factor."),
    _limit("max_create_tablets_per_ts",
           "Maximum number of replicas per live tablet server that a table may be created with. 0 means no limit.",
           least=0, accepts=INT32),
    _limit("max_num_columns", "Maximum number of columns in a table.", most=COLUMN_COUNT_MAX),
    _limit("max_identifier_length", "Maximum length of a table or column name, in bytes."),
    _limit("max_table_comment_length", "Maximum length of a table comment, in bytes.", least=0, accepts=NOT_NEGATIVE),
    _limit("max_column_comment_length", "Maximum length of a column comment, in bytes.", least=0, accepts=NOT_NEGATIVE),
    _limit("max_owner_length", "Maximum length of a table owner's name, in bytes."),
    _limit("catalog_manager_check_ts_count_for_create_table",
           "Reject a new table whose replication factor exceeds the number of live tablet servers."),
    _limit("catalog_manager_check_ts_count_for_alter_table",
           "Reject altering a table to a replication factor that exceeds the number of live tablet servers."),
    Flag("tserver_unresponsive_timeout_ms", 60_000,
         "Milliseconds without a heartbeat after which a tablet server is presumed dead.", least=1, runtime=True),
    Flag("tablet_creation_timeout_ms", 30_000,
         "Milliseconds after which a new tablet that has not elected a leader is replaced.", least=1, runtime=True),
    Flag("master_ts_rpc_timeout_ms", 30_000, "Timeout of the master's RPCs to tablet servers, in milliseconds.",
         least=1, runtime=True),
    Flag("raft_get_node_instance_timeout_ms", 30_000,
         "Milliseconds after which a master that starts without a catalog gives up waiting for the others, and exits. "
         "Unless this flag is set, it waits indefinitely.", least=1, forceable=True),
    Flag("catalog_manager_bg_task_wait_ms", 1000,
         "Interval between runs of the catalog manager's background tasks, in milliseconds.", least=1,
         accepts=NOT_NEGATIVE, runtime=True),
    Flag("table_locations_ttl_ms", 300_000, "Milliseconds for which clients may cache tablet locations.", runtime=True),
    Flag("default_deleted_table_reserve_seconds", 0,
         "Seconds for which a deleted table stays soft-deleted and can be recalled, unless the request says otherwise. "
         "0 deletes tables at once.", accepts=_UINT32, runtime=True),
    Flag("enable_metadata_cleanup_for_deleted_tables_and_tablets", False,
         "Remove the metadata of deleted tables and tablets from the system catalog.", runtime=True),
    Flag("metadata_for_deleted_table_and_tablet_reserved_secs", 3600,
         "Seconds to keep the metadata of deleted tables and tablets, if "
         "--enable_metadata_cleanup_for_deleted_tables_and_tablets is set.", runtime=True),
    Flag("master_add_server_when_underreplicated", True, "Re-replicate under-replicated tablets by adding replicas.",
         runtime=True),
    Flag("catalog_manager_evict_excess_replicas", True,
         "Evict failed and excess replicas from their tablets' Raft configurations.", runtime=True),
    Flag("master_tombstone_evicted_tablet_replicas", True, "Tombstone evicted replicas, which deletes their data.",
         runtime=True),
    Flag("auto_rebalancing_enabled", False,
         "Move replicas until the tablet servers have equally many, as `cluster rebalance` does.", runtime=True),
    Flag("auto_rebalancing_interval_seconds", 30, "Seconds between two rounds of automatic replica rebalancing.",
         accepts=_UINT32, runtime=True),
    Flag("auto_rebalancing_max_moves_per_server", 1,
         "Maximum number of concurrent automatic replica moves to or from one tablet server.", least=1, accepts=_UINT32,
         runtime=True),
    Flag("auto_rebalancing_load_imbalance_threshold", 1.0,
         "By how many replicas of a table per server two locations may differ before replicas are moved automatically.",
         runtime=True),
    Flag("auto_leader_rebalancing_enabled", False,
         "Transfer leaderships until the tablet servers lead equally many tablets, of each table and in total.",
         runtime=True),
    Flag("auto_leader_rebalancing_interval_seconds", 3600,
         "Seconds between two rounds of automatic leader rebalancing.", accepts=_UINT32, runtime=True),
    Flag("leader_rebalancing_max_moves_per_round", 10,
         "Number of leadership transfers per table at which a round of leader rebalancing stops.", accepts=_UINT32,
         runtime=True),
    Flag("leader_rebalancing_ignore_soft_deleted_tables", False,
         "Leave the leaders of soft-deleted tables out of leader rebalancing.", runtime=True),
    Flag("location_mapping_cmd", "",
         "Command that takes a host as its argument and prints its location, such as /rack1, for replica placement."),
    Flag("location_mapping_by_uuid", False,
         "Pass a tablet server's UUID to --location_mapping_cmd instead of its host.", forceable=True),
    Flag("master_client_location_assignment_enabled", False,
         "Assign locations to clients too, with --location_mapping_cmd.", runtime=True),
    *(Flag(name, True, f"Advertise support for {feature}. If false, RPCs that require this feature are rejected.",
           runtime=True)
      for name, feature in _FEATURE_FLAGS.values()),
    Flag("master_inject_latency_on_tablet_lookups_ms", 0,
         "For tests: milliseconds of delay for each lookup of tablet locations.", accepts=INT32, forceable=True),
    Flag("authz_policy_file", "",
         "TOML file that grants privileges on tables and columns. It is reloaded when it changes. Without it, every "
         "user has all privileges.", protects=True),
    Flag("authn_token_validity_seconds", 7 * _DAY_S, "Lifetime of an authentication token, in seconds.",
         accepts=NOT_NEGATIVE_64),
    Flag("authz_token_validity_seconds", 300,
         "Lifetime of an authorization token, which grants access to one table, in seconds.", accepts=NOT_NEGATIVE_64),
    Flag("tsk_rotation_seconds", _DAY_S, "Interval between rotations of the token signing key (TSK), in seconds.",
         least=1, accepts=NOT_NEGATIVE_64),
    Flag("tsk_num_rsa_bits", 2048, "Size in bits of new token signing keys. A value below 2048 is treated as 2048.",
         most=16384),
    Flag("tsk_private_key_password_cmd", "",
         "Command that prints the password which encrypts the token signing keys in the system catalog.",
         sensitive=True),
    Flag("ipki_ca_key_size", 2048,
         "Size in bits of the RSA key of the cluster's CA. A value below 2048 is treated as 2048.", most=16384),
    Flag("ipki_ca_cert_expiration_seconds", 3650 * _DAY_S,
         "Lifetime of the certificate of the cluster's CA, in seconds. It is renewed when half is left.", least=1,
         accepts=NOT_NEGATIVE_64),
    Flag("ipki_server_cert_expiration_seconds", 3650 * _DAY_S,
         "Lifetime of the server certificates that the cluster's CA signs, in seconds.", least=1,
         accepts=NOT_NEGATIVE_64, forceable=True),
    Flag("ipki_private_key_password_cmd", "",
         "Command that prints the password which encrypts the CA's private key in the system catalog.", sensitive=True),
    # Refused.
    Flag("hive_metastore_uris", "", lacking="the Hive Metastore integration"),
    Flag("ranger_config_path", "", lacking="authorization by Apache Ranger"),
    Flag("txn_manager_enabled", False, lacking="multi-row transactions"),
    Flag("enable_table_write_limit", False, lacking="table write limits"),
    Flag("allow_creating_under_replicated_tables", False, lacking="creating under-replicated tables"),
    # Accepted and ignored: tables expire at the next run of the background tasks.
    Flag("check_expired_table_interval_seconds", 60),
    # Accepted and ignored: rebalancing uses --master_ts_rpc_timeout_ms, and learns of finished moves from heartbeats.
    Flag("auto_rebalancing_rpc_timeout_seconds", 60, accepts=_UINT32),
    Flag("auto_leader_rebalancing_rpc_timeout_seconds", 10, accepts=_UINT32, runtime=True),
    Flag("auto_rebalancing_wait_for_replica_moves_seconds", 1, accepts=_UINT32),
)


def limits_of(flags: Flags) -> Limits:
    return Limits(**{field.name: flags[field.name] for field in fields(Limits)})


def features_of(flags: Flags) -> list[int]:
    return [_RANGE_BOUNDS, _ADD_DROP_RANGES, _REPLICA_MANAGEMENT, AUTHZ_TOKENS,
            *(number for number, (name, _) in _FEATURE_FLAGS.items() if flags[name])]


def check_flags(flags: Flags) -> None:
    """Raise InvalidArgument if the replication factor flags are inconsistent or unsafe."""
    for name in ("default_num_replicas", "min_num_replicas", "max_num_replicas"):
        if flags[name] > flags["max_num_replicas"]:
            raise InvalidArgument(f"--{name}={flags[name]} must not exceed "
                                  f"--max_num_replicas={flags['max_num_replicas']}")
        if flags[name] % 2 == 0 and not flags["allow_unsafe_replication_factor"]:
            raise InvalidArgument(f"--{name}={flags[name]} is even, but a replication factor must be odd",
                                  advice="an odd number, or --allow_unsafe_replication_factor")
