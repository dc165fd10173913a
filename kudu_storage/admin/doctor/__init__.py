"""`cluster doctor`: the cause of each problem that ksck finds, and what repairs it.

    findings      the evidence, and the findings that are made from it                 pure
    examination   collects the evidence from the servers
    diagnosis     all findings; words those about rights, clocks, flags and versions   pure
    masters       the findings about masters                                           pure
    tablets       the findings about tablet servers and tablets                        pure
"""
