"""What the leader does for MQTT: the timers of sessions, wills, expiry of retained messages, and operations."""
