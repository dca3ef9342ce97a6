"""An upgrade from a real release and back, for the check ``rollback``."""
