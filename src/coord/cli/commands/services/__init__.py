"""The commands that register and find services."""
