"""A master's decisions. Pure: messages and values in, messages and values out.

    refusals     a master's no, in Kudu's codes
    flags        a master's flags, and the limits that follow from them
    entries      the messages of the catalog, and their states
    schemas      names and columns
    bounds       rows that bound ranges
    partitions   how a table is cut into tablets
    tables       what creating, altering, deleting and recalling make of a table's entry
    reports      what the catalog learns from a replica's report
    replication  whether a tablet needs one more replica, or one less
    placement    which servers get replicas

Clients and their tests tell refusals by their words, so these are Kudu's.
"""
