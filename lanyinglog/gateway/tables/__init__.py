"""The routes of tables and of rooms' members, and rows as JSON."""
