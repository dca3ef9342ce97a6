"""What several files of ``tests/mqtt/`` or of other folders use."""
