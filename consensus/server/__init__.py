"""What every server process has, whatever it serves.

    flags         Kudu's flags: kinds, values, gflags' spellings, flag files
    common_flags  the flags of all servers, and those that are refused
    access        who may call what
    folders       a server's directories: laid out, checked, locked
    generic       Kudu's GenericService
    base          all of these with a clock, a scheduler and an endpoint
    process       a server as a foreground process: log, signals, limits
"""
