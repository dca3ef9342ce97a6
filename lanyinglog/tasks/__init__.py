"""Concurrency that clients and servers share, on asyncio and trio: races, backoff, and calls that callers share."""
