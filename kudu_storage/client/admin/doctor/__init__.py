"""`cluster doctor`: whether clients can use every tablet and its redundancy is there, and what repairs each problem.

    findings      the evidence, and the findings that are made from it                          pure
    examination   collects the evidence from the servers
    probes        tries a write and scans on each tablet
    diagnosis     all findings; words those about access, clocks, flags and versions            pure
    masters       the findings about masters that ksck finds unhealthy                          pure
    tablets       the findings about tablet servers and tablets that ksck finds unhealthy       pure
    catalog       the findings about a catalog that lacks what the tablet servers have          pure
    servers       the findings about disks, certificates and states of servers that respond     pure
    security      the findings about encryption and privileges that leave gaps                  pure
    redundancy    the findings about probes, connections between servers, and locations         pure
"""
