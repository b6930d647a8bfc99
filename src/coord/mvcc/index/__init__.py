"""The in-memory indexes of keys and of watchers.

Read `key_index.py` first, which maps each key to the positions of its records. It uses `sorted_keys.py` to keep the
keys in order, and `list_cache.py` to speed up repeated listings. `watch_index.py` finds the watchers of a key, with the
help of `interval_tree.py`.
"""
