"""The implementation of the cluster administration commands; the command line only parses and prints.

    placement, table_list       the locations of tablets' replicas; tables with their tablets
    table_reader                one row and its tablet, or all rows of a table
    table_copy, load            copying a table's definition; the load generator
    alterations, membership     altering a table; changing a tablet's leader and replicas
    single_server               RPCs to one server
    remote_replicas, doctor/    repairing the replicas of one server; the causes of a cluster's problems
    survey, health, checksums   ksck: collecting the servers' state, checking it (pure), and checksum scans
    tablet_health, rebalancing/ the rule of a tablet's health; the planner of moves (pure; the master uses both)
    moves, disk_usage           listing and cancelling moves; the sizes of tablets and the space of servers (pure)
    undo, withdrawal, advice    undoing a failed command; taking a server out of service; advice (pure)
    ranges/                     range policies and their planner (pure; the master uses them)
    privileges/                 the policy of privileges on tables and columns (the master uses it)
    internal_tables             the names of commands' own tables (pure; the master uses them)
    policy_run, policy_copy     applying a range policy from outside; giving one to a restored table or a copy
    locations                   tablets that depend on one location (pure)
    arguments                   parsers of arguments; table_description parses that of `table create` (pure)
"""
