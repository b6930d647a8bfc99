"""Snapshots of the whole state: sent to a lagging member and installed there, or saved as backups."""
