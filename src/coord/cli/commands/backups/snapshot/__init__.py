"""`coord snapshot`: save, verify, status, diff and restore."""
