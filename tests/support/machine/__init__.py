"""What several files of ``tests/machine/`` or of other folders use."""
