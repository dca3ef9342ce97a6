"""Loads and payloads that several scenarios share, and that are the same for every system."""
