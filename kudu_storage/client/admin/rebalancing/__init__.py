"""The planner that `cluster rebalance`, `tserver decommission` and the master's automatic rebalancing share. Pure.

    layout      the input: where each tablet's replicas and its leader are
    machines    the rule for servers that share a machine, which the master's placement follows too
    replicas    which replicas to move
    sizes       which replicas to swap, so that the servers are equally full
    leaders     which leaderships to transfer
    schedule    which of the planned moves may run at the same time
"""
