"""Real processes under faults, for as long as one likes. See "On real processes" in docs/internals/simulation.md."""
