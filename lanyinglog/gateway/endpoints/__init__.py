"""The routes of operations, consumer groups and presence, and the two WebSocket endpoints."""
