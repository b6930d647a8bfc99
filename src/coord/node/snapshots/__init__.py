"""Snapshots of the whole state, which bring lagging members up to date or are saved as backups.

To follow a snapshot from the leader to a follower, read `sender.py` first, then `receiver.py` and `installation.py`.
`backups.py` serves `snapshot save` to clients, and `backup_schedule.py` writes this member's periodic backups.
"""
