"""The HTTP gateway. Start at `server`, which serves the web port and the metrics port, and lists all routes."""
