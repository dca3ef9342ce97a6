"""The routes that read messages, as pages or as streams, and their cursors."""
