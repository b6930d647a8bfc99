"""The history of keys: how it is read and compacted, and where it goes on after a restore."""
