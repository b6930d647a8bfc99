"""Snapshot files: their format, and the jobs that write and install them. A backup is a snapshot file too.

Read `file.py` first, which defines the format. `jobs.py` writes and installs snapshots. `backup_files.py` writes
scheduled backups to a directory, and `backup_stream.py` streams a backup to a client. `contents.py` summarizes a file,
and `redaction.py` leaves certain data out.
"""
