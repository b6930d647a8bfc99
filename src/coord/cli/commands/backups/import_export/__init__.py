"""`coord import` and `coord export`, which move keys between coord and JSON lines or etcd.

Read `import_.py` and `export.py` first, which define the two commands. `from_running_etcd.py` imports from a live etcd
cluster, and `to_etcd_file.py` exports to etcd's snapshot format. The import logic itself is in
`coord.copying.importer`.
"""
