"""The routes of tables and of rooms' members."""
