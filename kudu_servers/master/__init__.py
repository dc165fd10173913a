"""The master: the catalog of tables, and the placement and re-replication of replicas. See docs/internals/master.md.

    server            `Master`
    service           Kudu's MasterService
    authorization     the policy of privileges on tables and columns; privilege_service explains it
    catalog_manager   this master's replica of the system catalog, and its role as leader or follower
    group, peers      the masters' Raft configuration: creating, joining and leaving it
    security          the certificate authority and the token signing keys
    offline_catalog   writes the catalog of a stopped master, for `master unsafe_rebuild`
    pages, views/     the master's web pages
    state/            the system catalog's rows, and the registered tablet servers
    leader/           the state and tasks that only the leader has, for one term
    rules/            the flags, and all decisions as pure functions
"""
lazy from kudu_servers.master.server import Master

__all__ = ["Master"]
