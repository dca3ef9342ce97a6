"""What several files of ``tests/access/`` or of other folders use."""
