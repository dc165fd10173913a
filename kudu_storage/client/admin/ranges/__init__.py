"""Range policies, which add a table's range partitions ahead of time and drop the expired ones (docs/retention.md).

    policy      a policy, its periods and its configuration properties (pure)
    planner     which ranges to add and to drop (pure; the master uses it too)
"""
