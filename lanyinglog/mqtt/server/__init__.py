"""Serves MQTT clients at a node or an edge: sockets, authentication, and delivery from the log."""
