"""A group of real processes under faults, for as long as one likes."""
