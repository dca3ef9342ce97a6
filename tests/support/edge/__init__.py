"""What several files of ``tests/edge/`` or of other folders use."""
