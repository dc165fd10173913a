"""The parts of the maintenance manager (tablet/scheduler.py) that need neither its lock nor its threads.

    ports           its interfaces to a tablet and to the clock
    records         what it remembers of tablets and of their actions
    memory_budget   the memory that tablets use, and how much they may use
    stats           its state as JSON
"""
