"""Watches. As in etcd, synced watchers get events as entries are applied, and unsynced watchers from history."""
