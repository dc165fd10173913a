"""The simulation's workloads on real processes in network namespaces, for hours. See docs/internals/simulation.md."""
