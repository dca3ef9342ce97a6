"""What several files of ``tests/pusher/`` or of other folders use."""
