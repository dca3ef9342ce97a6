"""What ``backup``, ``restore`` and ``takeover`` do with a cluster's files."""
