"""The disk side of a tablet copy, on the source and the destination. Does blocking I/O; opens no socket."""
