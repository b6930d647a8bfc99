"""The log archive: copies of applied entries, for point-in-time restore."""
