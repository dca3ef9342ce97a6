"""MQTT 3.1.1 and 5 without I/O: packets, topic names, properties, and the server's side of one connection."""
