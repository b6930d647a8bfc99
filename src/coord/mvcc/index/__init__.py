"""Indexes in memory: of keys, of the keys that were listed, and of watchers."""
