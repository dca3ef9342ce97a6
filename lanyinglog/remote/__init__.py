"""A log that is not on this process's disk: followed over a feed, and written through its leader.

docs/internals/edges.md describes the parts.
"""
