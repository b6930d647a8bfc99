"""Backups in object storage. Only `storage.py` needs the extra `bucket`."""
