"""What several files of ``tests/archive/`` or of other folders use."""
