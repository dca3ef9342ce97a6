"""What several files of ``tests/log/`` or of other folders use."""
