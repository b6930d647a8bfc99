"""Copies data into and out of a cluster: from other clusters, from files, and to object storage.

Read `mirror/` first, which follows the keys of one cluster into another. `importer/` writes the keys of a file or of a
running etcd, all or nothing. `bucket/` keeps backups in object storage.

This code does not parse flags or print: it reports progress to a callback, and raises `CommandError` on failure.
"""
