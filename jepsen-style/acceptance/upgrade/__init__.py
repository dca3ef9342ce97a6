"""An upgrade from a real release and back, for the checks ``rolling_upgrade`` and ``rollback``."""
