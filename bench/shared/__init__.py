"""Code that benchmarks of several groups use."""
