"""Implements `coord import`, which writes keys, leases, users and roles to a running cluster, all or nothing.

Read `batch.py` first, which makes a large set of writes atomic, and then `keys.py`, which decides what to write. The
sources are JSON files (`json_lines.py`), an etcd snapshot (`etcd_snapshot.py`) and a running etcd (`atomic_mirror.py`
and `running_etcd.py`).
"""
