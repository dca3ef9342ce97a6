"""Metrics for Prometheus, health probes, and the port that serves both."""
