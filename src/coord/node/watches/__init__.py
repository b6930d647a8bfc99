"""Watches. As in etcd, synced watchers get events as entries are applied, and unsynced watchers from history.

Read `watch_broadcaster.py` first, which owns all watches. `watcher.py` defines a watch, `synced.py` and `unsynced.py`
serve the two kinds, and `delivery.py` encodes and sends their events. `large_revisions.py` sends revisions that are too
large for one turn of the loop, and `progress.py` sends progress notifications.
"""
