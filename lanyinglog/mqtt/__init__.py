"""MQTT: `protocol` has no I/O, `server` holds connections, and `leader` has what only the leader does."""
