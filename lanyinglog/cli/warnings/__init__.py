"""Checks that find a probable mistake in a command, and warn, ask or refuse."""
