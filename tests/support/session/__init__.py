"""What several files of ``tests/session/`` or of other folders use."""
