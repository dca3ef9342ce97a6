"""What several files of ``tests/web/`` or of other folders use."""
