"""What several files of ``tests/gateway/`` or of other folders use."""
