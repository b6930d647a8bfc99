"""Snapshot files: their format, and the jobs that write and install them. A backup is such a file."""
