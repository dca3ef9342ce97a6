"""What several files of ``tests/client/`` or of other folders use."""
