"""Reads and writes etcd's snapshot files, for migrating data between etcd and coord.

An etcd snapshot is a bbolt database. Read `bolt_pages.py` first for its format, which `bolt_reader.py` and
`bolt_writer.py` implement. `from_etcd.py` converts such a file to coord's data, and `to_etcd.py` does the reverse. A
"row" in this package is one key-value pair of a bbolt bucket.
"""
