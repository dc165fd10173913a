"""What every server process has, whatever it serves.

    flags         Kudu's flags: kinds, values, gflags' spellings, flag files
    common_flags  the flags of all servers, and those that are refused
    replica_flags the flags of logs, groups and rows
    access        who may call what
    folders       a server's directories: laid out, checked, locked
    generic       Kudu's GenericService
    base          all of these with a clock, a scheduler and an endpoint
    life          started once, stopped in order
    command       a server's `run` command
    process       a server as a foreground process: log, signals, limits
"""
