"""Conditional writes: the leader tests a batch's conditions before it proposes it (docs/internals/conditions.md)."""
