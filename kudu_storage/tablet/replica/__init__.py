"""The files of a tablet's replica on this machine: opening and maintaining them, copying them, and applying a log."""
