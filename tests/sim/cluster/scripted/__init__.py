"""Tests that each run in a simulation of their own. See "Scripted tests" in docs/internals/simulation.md."""
