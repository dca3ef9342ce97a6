"""The logs other than ``main`` at one node: what to run, their directories, and their processes."""
