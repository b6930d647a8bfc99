"""The commands that save, restore and copy a cluster's data."""
