"""The commands of Kudu's tool that this one leaves out on purpose, with the reason and what to use instead. Pure."""
from collections.abc import Sequence
from typing import Final

# A command or a whole group -> why it is left out, and the advice.
LEFT_OUT: Final = {
    "diagnose": (
        "it parses the diagnostics logs of Kudu's servers, and these servers write none",
        "a server's pages /stacks and /metrics, or Prometheus for the history of metrics; for logs that Kudu wrote, "
        "Apache Kudu's tool"),
    "fs upgrade_encryption_key": (
        "it prepares a server for multi-tenancy, which this package does not support",
        "`kudu-storage fs rotate_key` to replace a server key"),
    "hms": (
        "this package does not integrate with the Hive Metastore",
        "`kudu-storage table list` for the tables; for Kudu's masters that use a Metastore, Apache Kudu's tool"),
    "local_replica tmeta": (
        "deleting rowsets from one replica makes it differ from the others without any error",
        "`kudu-storage local_replica delete`, after which the replica is copied from a healthy one; if it is the only "
        "replica, first see what `kudu-storage replay` recovers"),
    "pbc edit": (
        "it writes metadata without any check, and the usual repairs have commands that check their input",
        "`kudu-storage local_replica cmeta` for consensus metadata, `kudu-storage fs update_dirs` for directories, and "
        "`kudu-storage pbc dump` to read a file"),
    "perf tablet_scan": (
        "it measures Kudu's own tablet code, and rewrites the replica's WAL to do so",
        "`kudu-storage replay DIR TABLET` to count a stopped replica's rows, or `kudu-storage perf table_scan` to "
        "measure a running cluster"),
    "txn": (
        "this package does not support multi-row transactions",
        "for Kudu's servers that run with transactions, Apache Kudu's tool"),
}


def explanation(words: Sequence[str]) -> str | None:
    """Return the error for a command or group that is left out, or None for any other name."""
    name = " ".join(words).replace("-", "_")
    if name not in LEFT_OUT:
        return None
    reason, advice = LEFT_OUT[name]
    return f"Not implemented: `{name}` is left out on purpose, because {reason}.\ntry: {advice}"
