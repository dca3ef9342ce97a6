"""Consumer groups and delayed messages, which the leader runs. `delivery` decides; this package does the I/O."""
