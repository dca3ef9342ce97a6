"""What several files of ``tests/format/`` or of other folders use."""
