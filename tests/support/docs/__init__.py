"""What several files of ``tests/docs/`` or of other folders use."""
