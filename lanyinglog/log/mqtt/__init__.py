"""Carries the session updates of MQTT connections to the leader, and their results back."""
