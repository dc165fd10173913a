"""The backup of tablets: their superblocks, blocks and logs. Does blocking I/O."""
