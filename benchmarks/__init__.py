"""Benchmarks of lanyinglog and of other systems, each labelled with the durability that it guarantees.

README.md has the layout. Begin with ``python benchmarks list``.
"""
