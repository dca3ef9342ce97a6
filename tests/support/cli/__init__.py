"""What several files of ``tests/cli/`` or of other folders use."""
