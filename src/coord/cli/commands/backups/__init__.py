"""The commands that save, restore and copy a cluster's data.

Read `snapshot/command.py` first, for saving and restoring backups. `recover.py` makes a new cluster from a surviving
member after the quorum is lost, `mirror.py` copies keys to another cluster continuously, and `import_export/` moves
keys to and from JSON and etcd.
"""
