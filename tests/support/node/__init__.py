"""What several files of ``tests/node/`` or of other folders use."""
