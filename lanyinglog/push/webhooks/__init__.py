"""Webhooks: how they are stored, their requests and signatures, and when each may send."""
