"""Connections to nodes: finding a node, sharing a connection, and deciding that a node is gone."""
