"""The routes that publish."""
