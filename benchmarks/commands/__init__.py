"""The benchmarks that have a command of their own, such as ``python benchmarks push``."""
