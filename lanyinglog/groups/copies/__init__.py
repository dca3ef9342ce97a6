"""Finds and deletes the copies of deleted and purged messages: dead letters, and what MQTT has stored in ``main``."""
