"""The flags of every server, with Kudu's names and defaults; only the address to listen on is loopback."""
import logging
from dataclasses import fields
from typing import Final

from consensus.transport.addresses import split_address
from kudu_servers.base.flags import INT32, INT64, NOT_NEGATIVE_64, POSITIVE, Flag, Flags
from kudu_servers.base.security_flags import SECURITY_FLAGS, TLS_13_CIPHERS
from kudu_servers.security.key_options import KeyOptions
from kudu_storage.common.limits import MIB, RPC_FRAME_BYTES_MAX
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.files.key_providers import DEFAULT_PROVIDER_WARNING, DefaultProvider, KeyProvider, UnnamedProvider
from kudu_storage.fs.files.space import ONE_PERCENT
from kudu_storage.rpc.negotiation import Keytab
from kudu_storage.rpc.negotiation.server_terms import NegotiationFaults

_log = logging.getLogger(__name__)


# The flags of encryption at rest, and the key provider that they name.
ENCRYPTION_FLAGS: Final = (
    Flag("encrypt_data_at_rest", False,
         "Encrypt the server's files. It cannot be changed after the directories are formatted.", protects=True),
    Flag("encryption_key_file", "", "File with the 256-bit cluster key, in hexadecimal or base64.", protects=True),
    Flag("encryption_key_cmd", "", "Command that prints the cluster key, in place of --encryption_key_file.",
         sensitive=True),
    Flag("encryption_key_provider", "default",
         "Provider of the server key, if there is no key file or command. The default provider protects nothing, so "
         "new directories get it only if this flag names it.",
         choices=("default", "ranger-kms"), protects=True),
    Flag("ranger_kms_url", "", "Comma-separated URLs of the KMS, which are tried in order."),
    Flag("encryption_cluster_key_name", "kudu_cluster_key", "Name of the cluster key in the KMS."),
    Flag("encryption_key_length", 128, "Length in bits of the keys of new files: 128, 192 or 256.", least=128,
         most=256),
)


def key_provider(flags: Flags, keytab: Keytab | None) -> KeyProvider | None:
    """Return the server's key provider, or None without encryption. It blocks. Raises InvalidArgument or MissingKey."""
    sources = [name for name in ("encryption_key_file", "encryption_key_cmd") if name in flags.given]
    if not flags["encrypt_data_at_rest"]:
        for name in (flag.name for flag in ENCRYPTION_FLAGS if flags[flag.name] != flag.default):
            if name in sources:
                raise InvalidArgument(f"--{name} requires --encrypt_data_at_rest")
            _log.warning("--%s has no effect without --encrypt_data_at_rest: the files are not encrypted", name)
        return None
    if flags["encryption_key_length"] not in (128, 192, 256):
        raise InvalidArgument(f"--encryption_key_length must be 128, 192 or 256, not {flags['encryption_key_length']}")
    options = KeyOptions(*(flags[option.name] for option in fields(KeyOptions)))
    provider = options.provider(keytab=keytab, allow_world_readable=flags["allow_world_readable_credentials"])
    if provider is not None:
        return provider
    if sources:     # such as an unset variable of the shell
        raise InvalidArgument(f"--{sources[0]} must not be empty")
    _log.warning("%s", DEFAULT_PROVIDER_WARNING)
    return DefaultProvider() if "encryption_key_provider" in flags.given else UnnamedProvider()


# Kudu's flags that inject faults into connection negotiation, for tests of clients.
FAULT_FLAGS: Final = (
    Flag("rpc_negotiation_inject_delay_ms", 0,
         "For tests: milliseconds to wait before negotiating each new connection.", accepts=INT32, forceable=True),
    Flag("rpc_inject_invalid_authn_token_ratio", 0.0, "For tests: fraction of valid authentication tokens to reject.",
         runtime=True),
    Flag("rpc_inject_invalid_channel_bindings_ratio", 0.0,
         "For tests: fraction of Kerberos negotiations that send corrupt channel bindings.", runtime=True),
    Flag("rpc_send_channel_bindings", True, "For tests: if false, Kerberos negotiations send no channel bindings.",
         runtime=True),
)


def negotiation_faults(flags: Flags) -> NegotiationFaults:
    return NegotiationFaults(
        delay_s=flags["rpc_negotiation_inject_delay_ms"] / 1000,
        invalid_token_ratio=flags["rpc_inject_invalid_authn_token_ratio"],
        invalid_bindings_ratio=flags["rpc_inject_invalid_channel_bindings_ratio"],
        omits_bindings=not flags["rpc_send_channel_bindings"])


SELF: Final = "self"        # as the value of --trusted_subnets
_PAGE_FLAGS: Final = (
    Flag("webserver_enabled", True, "Serve the web pages and metrics. Requires the extra `pages`."),
    Flag("webserver_interface", "",
         "Address that the web server binds to. Without a password, anyone who can reach it can read all pages. "
         "Default: 127.0.0.1."),
    Flag("webserver_admin_password_file", "",
         "File with a password that pages and metrics then require, by HTTP basic authentication with any user name. "
         "It is reloaded when it changes.", protects=True),
    Flag("webserver_port", -1,
         "Port of the web server. 0 picks a free port. -1 means 8050 (8051 on a master) if the server uses the default "
         "RPC port, and a free port otherwise.", least=-1, most=65535),
    Flag("webserver_advertised_addresses", "",
         "Comma-separated addresses at which browsers reach the web server. Default: the address that it binds to."),
    Flag("webserver_certificate_file", "",
         "PEM file with the web server's certificate. If set, the web server uses HTTPS.", protects=True),
    Flag("webserver_private_key_file", "", "PEM file with the unencrypted private key of --webserver_certificate_file.",
         sensitive=True),
    Flag("webserver_tls_min_protocol", "tlsv1.2",
         "Lowest TLS version that the web server accepts: TLSv1.2 or TLSv1.3. An older version is treated as TLSv1.2.",
         choices=("tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3")),
    Flag("webserver_tls_ciphers", "",
         "TLSv1.2 ciphers that the web server accepts, in OpenSSL's notation. Default: Python's ciphers."),
    Flag("redact", "all",
         "Where to redact row data and sensitive flag values: all (on web pages and in get_flags), log (in get_flags "
         "only) or none.", choices=("all", "log", "none", ""), forceable=True),
    Flag("rpc_duration_too_long_ms", 1000,
         "RPCs that take at least this many milliseconds count as slow and are shown with their traces on /rpcz.",
         runtime=True, accepts=INT32),
    Flag("webserver_require_spnego", False, lacking="SPNEGO authentication for the web server"),
    Flag("webserver_password_file", "", lacking="digest authentication for the web server", sensitive=True),
    Flag("webserver_authentication_domain", "", lacking="digest authentication for the web server"),
    Flag("webserver_private_key_password_cmd", "", lacking="an encrypted private key for the web server",
         sensitive=True),
    Flag("webserver_tls_ciphersuites", TLS_13_CIPHERS, choices=("",), lacking="configurable TLSv1.3 cipher suites"),
    Flag("webserver_hsts_max_age_seconds", -1, least=-1, accepts=INT32, lacking="HSTS"),
)

COMMON_FLAGS: Final = (
    Flag("fs_wal_dir", "",
         "Directory for the write-ahead logs (WAL). Required. It is formatted if it is empty or missing."),
    Flag("fs_data_dirs", "", "Comma-separated directories for data blocks. Default: --fs_wal_dir."),
    Flag("fs_metadata_dir", "", "Directory for tablet and consensus metadata. Default: --fs_wal_dir."),
    Flag("fs_wal_dir_reserved_bytes", ONE_PERCENT,
         "Bytes to keep free on the disk of the WAL directory. -1 reserves 1% of the disk.", least=-1,
         most=(1 << 63) - 1, runtime=True),
    Flag("fs_data_dirs_reserved_bytes", ONE_PERCENT,
         "Bytes to keep free on the disk of each data directory. -1 reserves 1% of the disk.", least=-1,
         most=(1 << 63) - 1, runtime=True),
    Flag("umask", "077",
         "Umask of the server process, in octal. At each start these permissions are also removed from the server's "
         "top-level directories and its log file."),
    Flag("block_manager", "log", "Block manager with which new directories are formatted: log or file.",
         choices=("log", "file"), lacking="another block manager"),
    Flag("rpc_bind_addresses", "127.0.0.1",
         "Comma-separated host[:port] addresses on which to listen for RPCs. Port 0 picks a free port."),
    Flag("rpc_advertised_addresses", "",
         "Comma-separated addresses at which clients and other servers reach this server. Default: the addresses that "
         "it listens on."),
    # Batches of replication, of copies and of scans must fit.
    Flag("rpc_max_message_size", RPC_FRAME_BYTES_MAX,
         "Maximum size of an RPC request or response, in bytes. At least 16 MiB. Use the same value on all servers.",
         least=16 * MIB, accepts=(MIB, INT32[1]), runtime=True),
    Flag("rpc_negotiation_timeout_ms", 3000,
         "Timeout for the negotiation of an incoming RPC connection, in milliseconds.", least=1,
         accepts=NOT_NEGATIVE_64),
    Flag("rpc_default_keepalive_time_ms", 65_000,
         "Milliseconds after which an idle RPC connection is closed. -1 keeps idle connections open.", least=INT32[0]),
    Flag("trusted_subnets", "",
         "Comma-separated subnets, in CIDR notation, from which unauthenticated or unencrypted connections are "
         "accepted. Default: private subnets, and this machine. An explicit empty value trusts none, and `self` only "
         "the server's own user and root, on the loopback interface.", protects=True),
    *SECURITY_FLAGS,
    Flag("superuser_acl", "",
         "Comma-separated users who may administer the server. Default: the user that the server runs as.",
         sensitive=True),
    Flag("user_acl", "*", "Comma-separated users who may access the cluster as clients. * allows all users.",
         sensitive=True),
    Flag("server_dump_info_path", "",
         "File to which the server writes its UUID and bound addresses once it is listening."),
    Flag("server_dump_info_format", "json", "Format of the file at --server_dump_info_path: json or pb.",
         choices=("json", "pb")),
    Flag("memory_limit_hard_bytes", 0,
         "Memory limit of the server's process, in bytes. 0 means 80% of the memory of the machine or of its control "
         "group, and -1 means no limit. A limit below 128 MiB covers only unflushed rows and the block cache.",
         least=-1, most=1 << 62, accepts=INT64, runtime=True),
    Flag("block_cache_capacity_mb", 512,
         "Capacity of the block cache, in MiB. It is capped at a quarter of the memory limit.",
         least=1, accepts=NOT_NEGATIVE_64),
    Flag("maintenance_manager_num_threads", 1,
         "Number of maintenance manager threads, which run flushes and compactions.", least=1, most=256,
         accepts=POSITIVE),
    Flag("maintenance_manager_polling_interval_ms", 250,
         "Interval at which the maintenance manager looks for work, in milliseconds.", least=1, accepts=INT32),
    Flag("enable_maintenance_manager", True,
         "Run the maintenance manager, which performs flushes, compactions and log GC.", runtime=True),
    Flag("enable_rowset_compaction", True, "Compact rowsets that are small or whose key ranges overlap.", runtime=True),
    Flag("flush_threshold_mb", 1024, "Size in MiB at which a MemRowSet or DeltaMemStore is flushed.", accepts=INT32,
         runtime=True),
    Flag("flush_threshold_secs", 120, "Age in seconds at which a MemRowSet or DeltaMemStore is flushed.", accepts=INT32,
         runtime=True),
    Flag("log_target_replay_size_mb", 1024,
         "A MemRowSet or DeltaMemStore is flushed once it anchors this many MiB of the WAL.", accepts=INT64,
         runtime=True),
    Flag("log_dir", "", "Directory for the server's log file (not the WAL). Default: log to standard error."),
    Flag("logtostderr", False, "Log to standard error even if --log_dir is set.", runtime=True),
    Flag("minloglevel", 0, "Lowest severity that is logged: 0 for info, 1 for warnings, 2 for errors.", most=3,
         accepts=INT32, runtime=True),
    Flag("v", 0, "Verbosity of the server's log. A value above 0 adds debug messages.", accepts=INT32, runtime=True),
    *_PAGE_FLAGS,
    *ENCRYPTION_FLAGS,
    *FAULT_FLAGS,

    # Features that this server lacks: any other value is rejected.
    Flag("enable_multi_tenancy", False, lacking="multi-tenancy"),
    Flag("rpc_listen_on_unix_domain_socket", False, lacking="UNIX domain sockets"),
    Flag("rpc_proxy_advertised_addresses", "", lacking="proxied RPC addresses"),
    Flag("rpc_proxied_addresses", "", lacking="proxied RPC addresses"),
    Flag("use_hybrid_clock", True, lacking="a logical clock"),
    Flag("time_source", "system", choices=("system", "system_unsync", "auto"),
         lacking="a time source other than the system clock"),
    Flag("raft_prepare_replacement_before_eviction", True, lacking="eviction before replacement"),

    # Accepted silently: they unlock or disable features that do not exist here. ksck compares the last one between
    # servers.
    Flag("unlock_unsafe_flags", False),
    Flag("unlock_experimental_flags", False),
    Flag("rpc_server_allow_ephemeral_ports", False),
    Flag("wall_clock_jump_detection", "auto"),
    Flag("enable_minidumps", True),
    Flag("builtin_ntp_servers", ",".join(f"{number}.pool.ntp.org" for number in range(4))),
)


def addresses_of(flags: Flags, name: str, default_port: int, *, any_port: bool = False) -> list[tuple[str, int]]:
    """Return a flag's distinct hosts and ports. With `any_port`, port 0 is allowed. Raises InvalidArgument."""
    found = []
    for item in flags.items_of(name):
        is_any = any_port and item.endswith(":0")
        address = item.removesuffix(":0") if is_any else item
        if is_any or ":" not in item or item.endswith("]"):
            address = f"{address}:{default_port}"
        try:
            host, port = split_address(address)
        except InvalidArgument as error:
            raise InvalidArgument(f"--{name}: {error.detail}", advice=error.advice) from None
        found.append((host, 0 if is_any else port))
    return list(dict.fromkeys(found))
