"""What several files of ``tests/push/`` or of other folders use."""
