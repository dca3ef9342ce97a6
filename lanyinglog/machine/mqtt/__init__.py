"""The replicated state of MQTT: sessions, their subscriptions, wills, and the edges that hold connections."""
