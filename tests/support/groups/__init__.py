"""What several files of ``tests/groups/`` or of other folders use."""
